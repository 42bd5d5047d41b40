// Warnings about options that have no effect. Refusing them would break working programs.

export const CALL = "timeout signal";
export const LEVEL = `level ${CALL}`;

const warned = new Set<string>();

export function warnOnce(message: string): void {
  if (warned.has(message)) return;
  warned.add(message);
  process.emitWarning(message, "DunlinWarning");
}

/** Warns of each option that is not among `known`, which is separated by spaces. */
export function warnOfOthers(call: string, options: unknown, known: string): void {
  if (typeof options !== "object" || !options || Symbol.iterator in options) return;
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || known.split(" ").includes(name)) continue;
    warnOnce(`${call} ignores \`${name}\`. It takes ${known.replaceAll(" ", ", ")}`);
  }
}

/** Warns of options that an item of a batch or transaction cannot have for itself. */
export function warnOfCallOptions(call: string, item: object): void {
  for (const name of [...LEVEL.split(" "), "onSuperseded"]) {
    if (Reflect.get(item, name) !== undefined) warnOnce(`an item of ${call} ignores \`${name}\``);
  }
}
