// Outside a transaction, a write with RETURNING commits after its last row. In both bindings `get()` stops at the first
// row and ignores the result of the commit, so it would report a write that a leader change has lost.
"use strict";

/** @type {WeakSet<object>} */
const corrected = new WeakSet();

/**
 * Makes `get()` run such statements to their end. A read that only contains the word still returns the same row.
 * It changes the class, since libraries open connections by path, and any connection can attach a replicated database.
 * @param {import("./types").Binding} Sqlite
 */
function reportFailedCommits(Sqlite) {
  if (corrected.has(Sqlite)) return;
  corrected.add(Sqlite);
  const prepare = Sqlite.prototype.prepare;
  Sqlite.prototype.prepare = function (/** @type {string} */ sql, /** @type {unknown[]} */ ...options) {
    const statement = prepare.call(this, sql, ...options);
    if (/\breturning\b/i.test(sql) && !/^\s*select\b/i.test(sql)) {
      statement.get = (/** @type {unknown[]} */ ...values) => statement.all(...values)[0];
    }
    return statement;
  };
}

module.exports = { reportFailedCommits };
