// Fails if a program that type-checks with an older build of the SDK may not type-check with this one.
//
//   node compare.mjs OLD_PACKAGE_DIR
//
// The compiler is the judge: each new value and result must be assignable to the old one, and each old option to the
// new one. Both packages must be built.

import console from "node:console";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import ts from "typescript";

const [oldPackage, newPackage] = [resolve(process.argv[2]), import.meta.dirname];
const options = { strict: true, skipLibCheck: true, module: ts.ModuleKind.NodeNext, target: ts.ScriptTarget.ES2023 };

/**
 * Rewrites declarations so that two builds are comparable. A private member would make a class equal only to itself,
 * and the compiler accepts a narrower parameter in a method, but not in a call signature.
 * @param {string} text
 * @returns {string}
 */
function comparable(text) {
  const { statements } = ts.createSourceFile("", text, ts.ScriptTarget.Latest, true);
  const types = statements.filter((node) => ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node));
  // From the end, so that the positions of earlier types stay valid.
  for (const { members } of types.reverse()) {
    const visible = members.filter((member) => !/^(#|private |protected )/.test(member.getText()));
    const methods = visible.filter((member) => ts.isMethodDeclaration(member) || ts.isMethodSignature(member));
    const overloads = new Map();
    for (const method of methods) {
      const nameEnd = (method.questionToken ?? method.name).end;
      const name = text.slice(method.getStart(), nameEnd);
      overloads.set(name, (overloads.get(name) ?? "") + text.slice(nameEnd, method.end));
    }
    const body = visible.filter((member) => !methods.includes(member)).map((member) => member.getText());
    overloads.forEach((signatures, name) => body.push(`${name}: { ${signatures} };`));
    text = text.slice(0, members.pos) + body.join("\n") + text.slice(members.end);
  }
  return text;
}

/**
 * Compiles `source` as a file of this package.
 * @param {string} source
 * @returns {{ program: ts.Program, file: ts.SourceFile }}
 */
function compile(source) {
  const path = resolve(newPackage, "comparison.ts");
  const host = ts.createCompilerHost(options);
  host.readFile = (name) => {
    const text = name === path ? source : ts.sys.readFile(name);
    if (![oldPackage, newPackage].some((dir) => name.startsWith(`${dir}/dist/`))) return text;
    // A program gets its clients and wire messages from the SDK, so it passes the new ones.
    return comparable(text).replace(/^(import .*")\.\/(client\.js|generated\/)/gm, `$1${newPackage}/dist/$2`);
  };
  const program = ts.createProgram([path], options, host);
  return { program, file: program.getSourceFile(path) };
}

/**
 * Returns lines of TypeScript that compile if every export of the old module is compatible with the new one.
 * @param {string} imports
 * @returns {string[]}
 */
function assignments(imports) {
  const { program, file } = compile(imports);
  const checker = program.getTypeChecker();
  const oldModule = checker.getSymbolAtLocation(file.statements[0].moduleSpecifier);
  const lines = [];
  for (const exported of checker.getExportsOfModule(oldModule)) {
    const { name } = exported;
    const { flags, declarations } = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    if (flags & ts.SymbolFlags.Value && !ts.isTypeOnlyExportDeclaration(exported.declarations[0])) {
      lines.push(`(): typeof Old.${name} => New.${name};`);
    }
    if (flags & ts.SymbolFlags.Type) {
      const isOption = declarations[0].getSourceFile().fileName.endsWith("/options.d.ts");
      const [from, to] = isOption ? ["Old", "New"] : ["New", "Old"];
      const parameters = declarations[0].typeParameters?.map(() => "any");
      const type = parameters ? `${name}<${parameters}>` : name;
      lines.push(`(value: ${from}.${type}): ${to}.${type} => value;`);
    }
  }
  return lines;
}

// `buf breaking` covers the generated code, which has the only path with a `*`.
const { exports } = JSON.parse(readFileSync(resolve(oldPackage, "package.json"), "utf8"));
const paths = Object.values(exports).map((target) => target.default ?? target);
for (const entry of paths.filter((path) => !path.includes("*"))) {
  const from = (dir) => JSON.stringify(resolve(dir, entry));
  const imports = `import * as Old from ${from(oldPackage)}; import * as New from ${from(newPackage)};`;
  const lines = [imports, ...assignments(imports)];
  const { program, file } = compile(lines.join("\n"));
  for (const { start, messageText } of program.getSemanticDiagnostics(file)) {
    const { line } = file.getLineAndCharacterOfPosition(start);
    const message = ts.flattenDiagnosticMessageText(messageText, "\n").replace(/import\(.*?\)\./g, "");
    console.error(`${lines[line]}\n${message}\n`);
    process.exitCode = 1;
  }
  console.log(`${entry}: compared ${lines.length - 1} values and types`);
}
