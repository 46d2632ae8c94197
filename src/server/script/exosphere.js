// Makes the global `exosphere`. In the packed package, `pack.mjs` puts the classic script in this file's place.

import "./parts/api.js";
