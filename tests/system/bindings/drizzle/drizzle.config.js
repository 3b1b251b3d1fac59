export default { dialect: "sqlite", schema: "./schema.js", dbCredentials: { url: process.env.DATABASE_URL } };
