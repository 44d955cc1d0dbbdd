// Prints the public interface of the built package, one item per line.

import ts from "typescript";

const ENTRY = "dist/index.d.ts";
const program = ts.createProgram([ENTRY], { module: ts.ModuleKind.NodeNext, types: [] });
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });

function text(node) {
  const printed = printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile());
  return printed.replace(/\s+/g, " ").replace(/^export (declare )?|;$/g, "");
}

function isPublic(member, isValue) {
  const flags = ts.getCombinedModifierFlags(member);
  if (flags & ts.ModifierFlags.Private) return false;
  if (member.name && ts.isPrivateIdentifier(member.name)) return false;
  // Users cannot reach the constructor or static members of a class that is exported as a type.
  return isValue || !(ts.isConstructorDeclaration(member) || flags & ts.ModifierFlags.Static);
}

function resolve(symbol) {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
}

/** Each optional parameter has its own line, so that a method can gain more of them. */
function* memberItems(owner, member) {
  let line = text(member);
  for (const [position, parameter] of (member.parameters ?? []).entries()) {
    if (!parameter.questionToken) continue;
    line = line.replace((position ? ", " : "") + text(parameter), "");
    yield `${owner}: ${member.name?.getText() ?? "constructor"}[${position}] ${text(parameter)}`;
  }
  yield `${owner}: ${line}`;
}

/** A type alias that a signature uses is part of the interface, even if it is not exported. */
function* hiddenAliases(node) {
  if (ts.isTypeReferenceNode(node)) {
    const [found] = resolve(checker.getSymbolAtLocation(node.typeName)).declarations ?? [];
    const isOwn = found && !found.getSourceFile().fileName.includes("node_modules/");
    if (isOwn && ts.isTypeAliasDeclaration(found)) yield text(found);
  }
  for (const child of node.getChildren()) yield* hiddenAliases(child);
}

function* items(symbol, isValue) {
  const { name } = symbol;
  yield `${name} is a ${isValue ? "value" : "type"}`;
  const target = resolve(symbol);
  for (const declaration of target.declarations) {
    if (!declaration.members) yield* [text(declaration), ...hiddenAliases(declaration)];
    for (const clause of declaration.heritageClauses ?? []) yield `${name} ${text(clause).trim()}`;
    for (const member of declaration.members ?? []) {
      if (isPublic(member, isValue))
        yield* [...memberItems(name, member), ...hiddenAliases(member)];
    }
  }
  // Users build these objects, so a new required field would break their code.
  if (/(Options|Settings)$/.test(name)) {
    const fields = checker.getDeclaredTypeOfSymbol(target).getProperties();
    const required = fields.filter((field) => !(field.flags & ts.SymbolFlags.Optional));
    yield `${name} requires [${required.map((field) => field.name).sort()}]`;
  }
}

const values = await import("../dist/index.js");
const entry = checker.getSymbolAtLocation(program.getSourceFile(ENTRY));
for (const symbol of checker.getExportsOfModule(entry)) {
  for (const item of items(symbol, symbol.name in values)) console.log(item);
}
