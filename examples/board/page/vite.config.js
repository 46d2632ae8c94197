import { defineConfig } from "vite";

const node = "http://127.0.0.1:8080";

export default defineConfig({
  server: { proxy: { "/api": node, "/live": { target: node, ws: true } } },
  // For the case that `exosphere` is installed as a link, as in its repository.
  resolve: { dedupe: ["react"] },
});
