// `tests/clients` has these packages, but not their types.

declare module "react-dom";
declare module "react-dom/client";
