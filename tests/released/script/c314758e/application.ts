// An application that uses all that the declarations of c314758e added. Only the compiler reads it.

import "../3fd43d68/application.ts";
import { connect } from "exosphere";

/** Checks that values have a type. */
declare function are<T>(...values: T[]): void;

are<string>(connect("/live").url);
