// Finds the requests that the console's sources can make, as "METHOD /v1/vms/*/stop". It follows constants, templates, object
// literals, calls, and parameters back to their callers. Any other value, such as an id, becomes "*".
import ts from "typescript";

const program = ts.createProgram(["src/main.tsx"], {
  jsx: ts.JsxEmit.Preserve,
  module: ts.ModuleKind.ESNext,
  moduleResolution: ts.ModuleResolutionKind.Bundler,
  noLib: true,
  types: [],
});
const checker = program.getTypeChecker();

function descendants(node, found = []) {
  found.push(node);
  node.forEachChild((child) => void descendants(child, found));
  return found;
}

const sources = program.getSourceFiles().filter((it) => !it.isDeclarationFile);
const nodes = sources.flatMap((it) => descendants(it));

function declarationOf(name) {
  const symbol = ts.isShorthandPropertyAssignment(name.parent)
    ? checker.getShorthandAssignmentValueSymbol(name.parent)
    : checker.getSymbolAtLocation(name);
  return (symbol?.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol)?.valueDeclaration;
}

function calleeOf(call) {
  const name = call.tagName ?? call.expression;
  const declaration = ts.isIdentifier(name) ? declarationOf(name) : undefined;
  return declaration?.initializer ?? declaration;
}

const callers = new Map();
for (const call of nodes.filter((it) => ts.isCallExpression(it) || ts.isJsxOpeningLikeElement(it))) {
  const callee = calleeOf(call);
  if (callee) callers.set(callee, [...(callers.get(callee) ?? []), call]);
}

/** Ends recursion. */
const active = new Set();

/** The strings and object literals that a node can be. `calls` are the calls through which the evaluation came. */
function valuesOf(node, calls = []) {
  if (!node || active.has(node)) return [];
  active.add(node);
  const values = evaluate(node, calls);
  active.delete(node);
  return [...new Set(values)];
}

function stringsOf(node, calls) {
  const strings = valuesOf(node, calls).filter((it) => typeof it === "string");
  return strings.length > 0 ? strings : ["*"];
}

function propertyOf(objects, name, calls) {
  const read = (it) => {
    if (!it.name) return propertyOf(valuesOf(it.expression, calls), name, calls);
    return it.name.text === name ? valuesOf(it.initializer ?? it.name, calls) : [];
  };
  return objects.flatMap((it) => it.properties?.flatMap(read) ?? []);
}

function argumentsOf(parameter, calls) {
  const all = callers.get(parameter.parent) ?? [];
  const known = all.filter((it) => calls.includes(it));
  const at = parameter.parent.parameters.indexOf(parameter);
  const given = (call) => call.attributes ?? call.arguments[at] ?? parameter.initializer;
  return (known.length > 0 ? known : all).flatMap((call) => valuesOf(given(call), calls));
}

function resultsOf(call, calls) {
  if (["url", "String"].includes(call.expression.text)) return valuesOf(call.arguments[0], calls);
  return valuesOf(calleeOf(call)?.body, [...calls, call]);
}

function evaluate(node, calls) {
  const any = (...parts) => parts.flatMap((it) => valuesOf(it, calls));
  const append = (starts, span) =>
    stringsOf(span.expression, calls).flatMap((text) => starts.map((start) => start + text + span.literal.text));
  if (ts.isStringLiteralLike(node)) return [node.text];
  if (ts.isTemplateExpression(node)) return node.templateSpans.reduce(append, [node.head.text]);
  if (node.properties) return [node];
  if (ts.isIdentifier(node)) return any(declarationOf(node));
  if (ts.isParameter(node)) return argumentsOf(node, calls);
  if (ts.isCallExpression(node)) return resultsOf(node, calls);
  if (ts.isBlock(node)) return any(...node.statements.filter(ts.isReturnStatement));
  if (ts.isBindingElement(node))
    return propertyOf(any(node.parent.parent), (node.propertyName ?? node.name).text, calls);
  if (ts.isPropertyAccessExpression(node)) return propertyOf(any(node.expression), node.name.text, calls);
  // Operators, variables, functions, parentheses and casts.
  return any(node.whenTrue, node.whenFalse, node.left, node.right, node.initializer, node.body, node.expression);
}

function requestsAt(node) {
  const all = (methods, path) => methods.flatMap((method) => stringsOf(path).map((it) => `${method} ${it}`));
  // Choices of forms, logs, terminals and downloads.
  if (ts.isPropertyAssignment(node) && node.name.text === "read") {
    const several = node.initializer.properties?.map((it) => it.initializer ?? it.name);
    return (several ?? [node.initializer]).flatMap((path) => all(["GET"], path));
  }
  if (ts.isPropertyAssignment(node) || ts.isJsxAttribute(node))
    return ["path", "href"].includes(node.name.text) ? all(["GET"], node.initializer) : [];
  if (ts.isBinaryExpression(node)) return node.left.name?.text === "href" ? all(["GET"], node.right) : [];
  if (!ts.isCallOrNewExpression(node)) return [];
  const name = node.expression.text;
  if (["call", "send", "upload", "sendFrom"].includes(name))
    return all(stringsOf(node.arguments[0]), node.arguments[1]);
  if (name === "request" && node.arguments[0].text === "/v1/dry-run") return ["POST /v1/dry-run"];
  return ["read", "getConfirmed", "EventSource", "WebSocket"].includes(name) ? all(["GET"], node.arguments[0]) : [];
}

// A WebSocket's URL starts with the origin.
const found = nodes
  .flatMap(requestsAt)
  .map((it) => it.replace(" */", " /"))
  .filter((it) => /^[A-Z]+ \/v1\//.test(it));
export const requests = [...new Set(found.map((it) => it.split("?")[0]))];
