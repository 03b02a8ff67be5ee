import js from "@eslint/js";
import { defineConfig, globalIgnores } from "eslint/config";
import ts from "typescript-eslint";

export default defineConfig(globalIgnores(["dist", "src/generated"]), js.configs.recommended, {
  files: ["**/*.ts"],
  extends: [ts.configs.recommendedTypeChecked],
  languageOptions: { parserOptions: { projectService: true } },
  // The client takes these from wait.ts, so that fake timers do not stop it.
  rules: { "no-restricted-globals": ["error", "setTimeout", "clearTimeout", "setImmediate", "performance"] },
});
