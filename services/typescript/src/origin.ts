// Where this code runs from. The CommonJS build replaces this file, because `import.meta` is a syntax error there.

/* global __filename */

/** A bundler that writes CommonJS leaves `import.meta` empty. */
export const origin: string = import.meta.url ?? __filename;
