// Prints the types of the API's JSON as the page gets it, that is, with default values.
// Usage: node api-types.mjs DESCRIPTORS.json
import { readFileSync } from "node:fs";

/**
 * @typedef {{jsonName: string, type: string, typeName?: string, label: string, oneofIndex?: number}} Field
 * @typedef {{name: string, value: {name: string}[]}} Enum
 * @typedef {{name: string, field?: Field[], nestedType?: Message[], enumType?: Enum[],
 *   options?: {mapEntry?: boolean}}} Message
 */

/** @type {(path: string) => string} Returns "Bot_Audience" for ".fleet.v1.Bot.Audience". */
function nameOf(path) {
  if (path.startsWith(".google.")) return /Timestamp|Duration|Mask/.test(path) ? "string" : "unknown";
  return path.replace(".fleet.v1.", "").replaceAll(".", "_");
}

/** @type {(field: Field) => string} */
function typeOf({ type, typeName }) {
  if (typeName) return nameOf(typeName);
  if (type === "TYPE_BOOL") return "boolean";
  return /32|FLOAT|DOUBLE/.test(type) ? "number" : "string";
}

/** @type {(field: Field, nested: Message[]) => string} */
function property(field, nested) {
  const map = nested.find((it) => it.options?.mapEntry && field.typeName?.endsWith(`.${it.name}`));
  if (map) return `${field.jsonName}: {[key: string]: ${typeOf(map.field[1])}}`;
  if (field.label === "LABEL_REPEATED") return `${field.jsonName}: ${typeOf(field)}[]`;
  const isOptional = field.type === "TYPE_MESSAGE" || "oneofIndex" in field;
  return `${field.jsonName}${isOptional ? "?" : ""}: ${typeOf(field)}`;
}

/** @type {(prefix: string, messages?: Message[], enums?: Enum[]) => void} */
function printTypes(prefix, messages = [], enums = []) {
  for (const { name, value } of enums) {
    console.log(`type ${prefix}${name} = ${value.map((it) => `"${it.name}"`).join(" | ")};`);
  }
  for (const { name, field = [], nestedType = [], enumType } of messages) {
    console.log(`interface ${prefix}${name} {${field.map((it) => property(it, nestedType))}}`);
    printTypes(`${prefix}${name}_`, nestedType, enumType);
  }
}

const { file: files } = JSON.parse(readFileSync(process.argv[2], "utf8"));
console.log("declare namespace Api {");
for (const file of files.filter((it) => it.package === "fleet.v1")) {
  printTypes("", file.messageType, file.enumType);
  for (const service of file.service ?? []) {
    for (const { name, inputType, outputType } of service.method) {
      const types = `{request: ${nameOf(inputType)}, response: ${nameOf(outputType)}}`;
      console.log(`interface Calls {"${service.name}/${name}": ${types}}`);
    }
  }
}
console.log("}");
