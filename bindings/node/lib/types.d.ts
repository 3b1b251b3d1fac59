import type { DatabaseSync } from "node:sqlite";

/** The class of a binding's connections: `DatabaseSync` of node:sqlite, or `Database` of better-sqlite3. */
export type Binding = new (path: string, options?: any) => { loadExtension(path: string): unknown; prepare(sql: string): any };

export interface WaitOptions {
  /** Milliseconds until the wait fails with `timed-out`. There is no limit by default. */
  timeout?: number;
  /** Ends the wait, which then fails with the signal's reason. */
  signal?: AbortSignal;
}

export interface StartOptions<B extends Binding = typeof DatabaseSync> extends WaitOptions {
  /** The binding that will open the databases; node:sqlite by default. A process can use only one. */
  sqlite?: B;
  /** `HOST:PORT` at which other nodes reach this one. Without it, a new node opens no port. */
  address?: string;
  /** The address to listen on, if it differs. */
  bind?: string;
  /** The addresses of all nodes, this one included. */
  peers?: readonly string[] | string;
  /** Never create a cluster or run the node. The start fails if no process runs it, or waits for one if there is a `timeout`. */
  attachOnly?: boolean;
  /** The file with this node's certificate. */
  cert?: string;
  /** The file with its key. */
  key?: string;
  /** The file with the CAs to trust; `cert` by default. */
  ca?: string;
  /** The location of the continuous backup. */
  archive?: string;
  /** A configuration file of `dqlite-node`. The other options take precedence. */
  config?: string;
  /** Any other option of `dqlite-node`, in camel case and with the units of the command line: `logLevel: "info"`. */
  [option: string]: unknown;
}

/** A duration is a number of milliseconds, or a text such as "5s". */
export interface DatabaseOptions {
  /**
   * Write transactions build on commits that are still being replicated. That is faster with many writers, but only a
   * successful commit is certain: an error, or a read before a rollback, may rest on a lost commit.
   */
  provisional?: boolean;
  /** How old a read may be, or `Infinity`. By default, reads see the latest commit. */
  stale?: number | string;
  /** With "ro", the connection cannot write. */
  mode?: "ro" | "rw";
  /** How long to wait for the write lock on a connection without a `timeout`; 10 s by default. */
  wait?: number | string;
  /** How long to look for a leader, or `Infinity`; 15 s by default. */
  connect?: number | string;
}

export interface Health {
  /** The node is ready, and no problem is known. */
  healthy: boolean;
  /** This node does its part. It can be ready while another member is down. */
  ready: boolean;
  /** What is wrong with this node, another member or the archive. The wording may change. */
  problems: string[];
}

export interface Member {
  /** A 64-bit number in decimal. */
  id: string;
  address: string;
  role: "voter" | "stand-by" | "spare";
}

/** A node of a cluster. It runs until `stop` or the exit of the process, and does not keep the process alive. */
export interface Node<B extends Binding = typeof DatabaseSync> extends AsyncDisposable {
  /** Whether another process or handle runs the node. This one takes over when that ends. */
  readonly attached: boolean;
  /** Opens a database, and creates it on first use. Further options go to the binding. */
  connect(name: string, options?: DatabaseOptions & NonNullable<ConstructorParameters<B>[1]>): InstanceType<B>;
  /** The path under which the binding opens a database in this process. A copy of that file is not a backup. */
  database(name: string, options?: DatabaseOptions): string;
  /** The names of the cluster's databases, sorted. A database exists from its first write. */
  databases(): Promise<string[]>;
  /** Deletes a database on all members, if it exists. Removing its path deletes no data. */
  deleteDatabase(name: string): Promise<void>;
  /** Waits until the node has a leader, has caught up and has its role. */
  waitUntilReady(options?: WaitOptions): Promise<void>;
  health(): Promise<Health>;
  /** The leader, or null if none answers within two seconds. */
  leader(): Promise<Member | null>;
  members(): Promise<Member[]>;
  /** Hands leadership over, finishes the archive and stops the node. An attached handle leaves the node running. */
  stop(): Promise<void>;
}

/** Later releases may add kinds. */
export type ErrorKind =
  | "invalid-option"
  | "invalid-name"
  | "directory"
  | "listen"
  | "removed"
  | "timed-out"
  | "unavailable"
  | "failed"
  | "stopped"
  | "misuse"
  | (string & {});

/** A failure of a node. Statements throw the errors of their binding instead. */
export class DqliteError extends Error {
  constructor(kind: ErrorKind, message: string, options?: { cause?: unknown });
  readonly kind: ErrorKind;
}

/**
 * Starts a node with its data in `directory`, or attaches to the one that runs there.
 * Resolves once it is a member of a cluster, which may have no leader yet.
 */
export function start<B extends Binding = typeof DatabaseSync>(directory: string, options?: StartOptions<B>): Promise<Node<B>>;
