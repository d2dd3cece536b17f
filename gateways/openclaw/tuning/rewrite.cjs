// Rewrites an ES module into a function that looks each import up at its first use.
//
// An imported name `x` becomes a variable that holds a symbol until its first use. Each use becomes
// `(typeof x=="symbol"?$$use(3,x):x)`. This expression is also right where a local `x` hides the
// import, so no analysis of scopes is needed. It is right, too, in the functions whose text
// OpenClaw sends to browsers and to other processes. All lines keep their numbers.
"use strict";
const { isBuiltin } = require("node:module");
// OpenClaw depends on this parser, so its lock fixes the version.
const { parse } = require("acorn");

/**
 * @typedef {import("acorn").AnyNode} Node
 * @typedef {[request: number, name: string]} Import the name `*` stands for the namespace
 *
 * @typedef {object} Shape
 * @property {string[]} requests specifiers of the static imports, in order
 * @property {string[]} dynamic specifiers that `import()` gets as literals
 * @property {number[]} bare requests without names, which are there for their effects
 * @property {number[]} stars requests of `export *`
 * @property {Import[]} imports by the number that the code passes to `$$use`
 * @property {Record<string, number | Import>} exports a variable's number, or an import
 * @property {number[]} changing numbers of the exported variables that the code assigns to
 * @property {boolean} hasEffect whether a statement at the top level does more than declare
 * @property {boolean} needsNode whether the module needs the loader of Node.js
 */

const DEFAULT = "$$default";
// OpenClaw's bundler drops the names of unused collections and schemas, but leaves their values.
const UNUSED_VALUE = /^(new (Set|Map|RegExp)|closedObject|Type\.\w+|object|discriminatedUnion)\(/;
const ONLY_IN_TESTS = "if (process.env.VITEST || false)";

/** @type {(node: Node) => string} */
const nameOf = (node) => node.name ?? node.value;
/** @type {(bodies: string[]) => string} */
const cases = (bodies) => bodies.map((body, index) => `case ${index}:${body};`).join("");

/**
 * Returns the names that a pattern binds, and passes the expressions in the pattern to `visit`.
 * @type {(node: Node | null, visit?: (node: Node) => void) => string[]}
 */
function namesIn(node, visit) {
  switch (node?.type) {
    case undefined: return [];
    case "Identifier": return [node.name];
    case "RestElement": return namesIn(node.argument, visit);
    case "ArrayPattern": return node.elements.flatMap((it) => namesIn(it, visit));
    case "ObjectPattern": return node.properties.flatMap((it) => namesIn(it, visit));
    case "Property":
      if (node.computed) visit?.(node.key);
      return namesIn(node.value, visit);
    case "AssignmentPattern":
      visit?.(node.right);
      return namesIn(node.left, visit);
    default:
      visit?.(node);
      return [];
  }
}

/** @type {(statement: Node, source: string) => boolean} */
function hasEffect({ type, directive, alternate, start, end }, source) {
  const text = source.slice(start, end);
  if (UNUSED_VALUE.test(text) || (text.startsWith(ONLY_IN_TESTS) && !alternate)) return false;
  return !type.endsWith("Declaration") && type !== "EmptyStatement" && !directive;
}

class Rewriter {
  /** @type {Shape} */
  shape = {
    requests: [], dynamic: [], bare: [], stars: [], imports: [], exports: Object.create(null),
    changing: [], hasEffect: false, needsNode: false,
  };
  /** @type {[start: number, end: number, text: string][]} */
  #changes = [];
  /** @type {Map<string, Import>} */
  #imported = new Map();
  /** @type {Map<string, number>} The imports that the code uses. */
  #used = new Map();
  /** @type {Map<string, number>} The module's own variables that it exports. */
  #exported = new Map();
  /** @type {Map<string, Import>} The imports of built-in modules, which need no delay. */
  #builtIn = new Map();
  #functionDepth = 0;
  #statementStart = -1;
  #source;

  /** @param {string} source */
  constructor(source) {
    this.#source = source;
    // V8 keeps the source of each module in memory, so comments would cost memory in each thread.
    const onComment = (_isBlock, _text, start, end) => this.#replace(start, end, " ");
    const { body } = parse(source, { ecmaVersion: "latest", sourceType: "module", onComment });
    for (const node of body) if (node.source) this.#readRequest(node);
    for (const node of body) if (!node.source) this.#readExport(node);
    this.shape.hasEffect = body.some((it) => hasEffect(it, source));
    for (const node of body) this.#visit(/^(Im|Ex)port/.test(node.type) ? node.declaration : node);
  }

  /** @type {(start: number, end: number, text: string) => void} */
  #replace(start, end, text) {
    this.#changes.push([start, end, text + this.#source.slice(start, end).replace(/[^\n]+/g, "")]);
  }

  /** @param {Node} node a declaration that names another module */
  #readRequest(node) {
    const { requests, exports, stars, bare } = this.shape;
    const request = requests.push(node.source.value) - 1;
    this.#replace(node.start, node.end, ";");
    if (node.exported) exports[nameOf(node.exported)] = [request, "*"];
    else if (!node.specifiers) stars.push(request);
    else if (node.specifiers.length === 0) bare.push(request);
    const names = isBuiltin(node.source.value) ? this.#builtIn : this.#imported;
    for (const { type, local, imported, exported } of node.specifiers ?? []) {
      if (exported) exports[nameOf(exported)] = [request, nameOf(local)];
      else if (imported) names.set(local.name, [request, nameOf(imported)]);
      else names.set(local.name, [request, type === "ImportDefaultSpecifier" ? "default" : "*"]);
    }
  }

  /** @param {Node} node */
  #readExport({ type, start, end, declaration, specifiers }) {
    if (type === "ExportNamedDeclaration") {
      this.#replace(start, declaration?.start ?? end, ";");
      for (const { exported, local } of specifiers) this.#export(nameOf(exported), local.name);
      const declared = declaration?.declarations ?? [declaration];
      for (const name of declared.flatMap((it) => namesIn(it?.id))) this.#export(name, name);
    } else if (type === "ExportDefaultDeclaration") {
      const name = declaration.type.endsWith("Declaration") ? declaration.id?.name : undefined;
      this.#export("default", name ?? DEFAULT);
      // An expression may begin with a parenthesis, which is outside of its node.
      const afterKeyword = this.#source.indexOf("default", start) + "default".length;
      this.#replace(start, afterKeyword, name ? ";" : `;const ${DEFAULT}=`);
      if (this.#source[end - 1] !== ";") this.#replace(end, end, ";");
    }
  }

  /** @type {(name: string, local: string) => void} */
  #export(name, local) {
    const passedOn = this.#imported.get(local);
    if (!passedOn && !this.#exported.has(local)) this.#exported.set(local, this.#exported.size);
    this.shape.exports[name] = passedOn ?? this.#exported.get(local);
  }

  /** @type {(identifier: Node, prefix?: string) => void} */
  #use({ name, start, end }, prefix = "") {
    const imported = this.#imported.get(name);
    if (!imported) return;
    if (!this.#used.has(name)) this.#used.set(name, this.shape.imports.push(imported) - 1);
    // A parenthesis would continue a previous line that has no semicolon.
    const lead = start === this.#statementStart ? "0," : prefix;
    const lookUp = `$$use(${this.#used.get(name)},${name})`;
    this.#changes.push([start, end, `${lead}(typeof ${name}=="symbol"?${lookUp}:${name})`]);
  }

  /** @param {Node} node an assignment, an increment, or a loop with `in` or `of` */
  #assign(node) {
    const names = namesIn(node.left ?? node.argument, this.#visit);
    const changed = names.filter((it) => this.#exported.has(it));
    this.shape.changing.push(...changed.map((it) => this.#exported.get(it)));
    if (changed.length > 0 && !node.body) {
      this.#replace(node.start, node.start, " $$changed(");
      this.#replace(node.end, node.end, ")");
    }
    this.#visit(node.right);
    this.#visit(node.body);
  }

  /** @type {(node: Node | null | undefined) => unknown} */
  #visit = (node) => {
    if (!node) return;
    switch (node.type) {
      case "Identifier": return this.#use(node);
      case "Literal": case "BreakStatement": case "ContinueStatement": return;
      case "LabeledStatement": return this.#visit(node.body);
      case "MemberExpression":
        if (node.object.meta && node.property.name === "main") this.shape.needsNode = true;
        this.#visit(node.object);
        return node.computed && this.#visit(node.property);
      case "Property": case "PropertyDefinition": case "MethodDefinition":
        if (node.shorthand) return this.#use(node.value, `${node.key.name}:`);
        if (node.computed) this.#visit(node.key);
        return this.#visit(node.value);
      case "VariableDeclarator": case "CatchClause":
        namesIn(node.id ?? node.param, this.#visit);
        return this.#visit(node.init ?? node.body);
      case "FunctionDeclaration": case "FunctionExpression": case "ArrowFunctionExpression":
        this.#functionDepth += 1;
        for (const parameter of node.params) namesIn(parameter, this.#visit);
        this.#visit(node.body);
        this.#functionDepth -= 1;
        return;
      case "ClassDeclaration": case "ClassExpression":
        this.#visit(node.superClass);
        return this.#visit(node.body);
      case "AssignmentExpression": case "UpdateExpression":
      case "ForInStatement": case "ForOfStatement":
        if (node.await && this.#functionDepth === 0) this.shape.needsNode = true;
        return this.#assign(node);
      case "MetaProperty":
        return node.meta.name === "import" && this.#replace(node.start, node.end, "$$host.meta");
      case "AwaitExpression":
        if (this.#functionDepth === 0) this.shape.needsNode = true;
        break;
      case "ImportExpression":
        if (typeof node.source.value === "string") this.shape.dynamic.push(node.source.value);
        this.#replace(node.start, node.start, "$$host.");
        break;
      case "ExpressionStatement":
        this.#statementStart = node.start;
    }
    for (const key in node) {
      const child = node[key];
      if (Array.isArray(child)) child.forEach(this.#visit);
      else if (child?.type) this.#visit(child);
    }
  };

  /** @returns {string} A function expression, which `Module.run` in `lazy.cjs` calls. */
  code() {
    const used = [...this.#used.keys()];
    const read = cases([...this.#exported.keys()].map((name) => `return ${name}`));
    const write = cases(used.map((name) => `${name}=$$value;break`));
    const pieces = [
      '(function($$host,$$use,$$changed,$$unset){"use strict";',
      ...used.map((name) => `var ${name}=$$unset;`),
      ...[...this.#builtIn].map(([local, [request, name]]) =>
        `var ${local}=$$host.readRequest(${request},${JSON.stringify(name)});`),
      // V8 compiles a function in parentheses at once, so that its byte code gets stored.
      `$$host.connect((function($$at){switch($$at){${read}}}),`,
      `(function($$at,$$value){switch($$at){${write}}}));`,
    ];
    let position = 0;
    for (const [start, end, text] of this.#changes.sort((a, b) => a[0] - b[0] || a[1] - b[1])) {
      // A comment may lie inside a declaration that is gone.
      if (start < position) continue;
      pieces.push(this.#source.slice(position, start), text);
      position = end;
    }
    return `${pieces.join("")}${this.#source.slice(position)}\n})`;
  }
}

/** @type {(source: string) => { code: string, shape: Shape }} */
function rewrite(source) {
  const rewriter = new Rewriter(source);
  return { code: rewriter.code(), shape: rewriter.shape };
}

module.exports = { rewrite };
