import { node } from "./db.js";

process.env.DATABASE_URL = node.database("app");
