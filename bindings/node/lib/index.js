// The package's API, which types.d.ts documents.
"use strict";
/** @import * as api from "./types" */

const { DqliteError, Library } = require("./library");
const { reportFailedCommits } = require("./returning");

/**
 * @template {api.Binding} B
 * @implements {api.Node<B>}
 */
class Node {
  #Sqlite;
  #library;
  #handle;
  /** @type {Promise<unknown> | undefined} */
  #stopping;

  /**
   * @param {B} Sqlite
   * @param {InstanceType<typeof Library>} library
   * @param {number} handle
   */
  constructor(Sqlite, library, handle) {
    this.#Sqlite = Sqlite;
    this.#library = library;
    this.#handle = handle;
  }

  get attached() {
    return Boolean(this.#library.call("attached", this.#handle));
  }

  /**
   * @param {string} name
   * @param {api.DatabaseOptions} [options]
   */
  connect(name, { stale, ...options } = {}) {
    return /** @type {InstanceType<B>} */ (new this.#Sqlite(this.database(name, { stale }), options));
  }

  /**
   * @param {string} name
   * @param {api.DatabaseOptions} [options]
   */
  database(name, { stale } = {}) {
    const options = { stale: stale === Infinity ? "forever" : seconds("stale", stale) };
    checkString("name", name);
    return this.#library.call("database", this.#handle, name, JSON.stringify(options));
  }

  /** @param {api.WaitOptions} [options] */
  async waitUntilReady({ timeout, signal } = {}) {
    await this.#library.callAsync("ready", [this.#handle, seconds("timeout", timeout) ?? Infinity], signal);
  }

  health() {
    return this.#ask("health");
  }

  leader() {
    return this.#ask("leader");
  }

  members() {
    return this.#ask("members");
  }

  async stop() {
    await (this.#stopping ??= this.#library.callAsync("stop", [this.#handle]));
  }

  [Symbol.asyncDispose]() {
    return this.stop();
  }

  /** @param {string} question */
  async #ask(question) {
    return JSON.parse(await this.#library.callAsync(question, [this.#handle]));
  }
}

/** @type {typeof api.start} */
const start = async (directory, { sqlite, signal, timeout, ...options } = {}) => {
  checkString("directory", directory);
  const Sqlite = /** @type {NonNullable<typeof sqlite>} */ (sqlite ?? builtInBinding());
  const named = Object.entries(options).map(([name, value]) => [name.replace(/[A-Z]/g, "-$&").toLowerCase(), value]);
  const json = JSON.stringify({ ...Object.fromEntries(named), timeout: seconds("timeout", timeout) });
  const library = new Library(Sqlite);
  reportFailedCommits(Sqlite);
  return new Node(Sqlite, library, await library.callAsync("start", [directory, json], signal));
};

/** @returns {api.Binding} */
function builtInBinding() {
  try {
    return require("node:sqlite").DatabaseSync;
  } catch (cause) {
    const remedy = "use 22.13 or newer, or pass the class Database of better-sqlite3 as the option sqlite";
    throw new DqliteError("invalid-option", `Node.js ${process.version} has no node:sqlite: ${remedy}`, { cause });
  }
}

/**
 * The binding's own error would name a parameter of a statement that the caller never sees.
 * @param {string} argument
 * @param {unknown} value
 */
function checkString(argument, value) {
  if (typeof value !== "string") throw new DqliteError("misuse", `${argument}: expected a string, found ${typeof value}`);
}

/**
 * @param {string} option
 * @param {number | undefined} milliseconds
 */
function seconds(option, milliseconds) {
  if (milliseconds === undefined) return undefined;
  if (typeof milliseconds !== "number" || !(milliseconds >= 0)) {
    throw new DqliteError("invalid-option", `${option}: expected a number of milliseconds, found ${milliseconds}`);
  }
  // JSON has no infinity.
  return Math.min(milliseconds, Number.MAX_SAFE_INTEGER) / 1000;
}

module.exports = { DqliteError, start };
