// Makes the global `exosphere`. In an installed or packed package, `join.mjs` puts the classic script in this file's place.

import "./parts/api.js";
