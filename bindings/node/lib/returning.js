// Outside a transaction, a write with RETURNING commits after its last row. In both bindings `get()` stops at the first
// row and ignores the result of the commit, so it would report a write that a leader change has lost.
"use strict";

/** @type {WeakSet<object>} */
const corrected = new WeakSet();

/** Comments, strings and quoted names, which are skipped whole; then words and parameters; then a semicolon. */
const TOKENS = /--[^\n]*|\/\*[^]*?(?:\*\/|$)|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|([:@#]?[\w$\u0080-\uffff]+)|;/g;

/**
 * Whether the first statement has the keyword. SQLite reserves it, so only a write can.
 * @param {string} sql
 */
function hasReturning(sql) {
  let hasBegun = false;
  for (const [token, word] of sql.matchAll(TOKENS)) {
    if (word?.toLowerCase() === "returning") return true;
    if (token === ";" && hasBegun) break;
    hasBegun ||= word !== undefined;
  }
  return false;
}

/**
 * Makes `get()` run such statements to their end. Reads stay as they are.
 * It changes the class, since libraries open connections by path, and any connection can attach a replicated database.
 * @param {import("./types").Binding} Sqlite
 */
function reportFailedCommits(Sqlite) {
  if (corrected.has(Sqlite)) return;
  corrected.add(Sqlite);
  const prepare = Sqlite.prototype.prepare;
  Sqlite.prototype.prepare = function (/** @type {string} */ sql, /** @type {unknown[]} */ ...options) {
    const statement = prepare.call(this, sql, ...options);
    if (/returning/i.test(sql) && !statement.readonly && hasReturning(sql)) {
      statement.get = (/** @type {unknown[]} */ ...values) => statement.all(...values)[0];
    }
    return statement;
  };
}

module.exports = { reportFailedCommits };
