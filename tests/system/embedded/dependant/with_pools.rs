//! sqlx and Diesel each migrate a database, and add 100 rows to it through a pool.

use std::path::Path;

use diesel::dsl::sql;
use diesel::prelude::*;
use diesel::r2d2::{ConnectionManager, Pool};
use diesel::sql_types::{BigInt, Text};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use dqlite_embed::{Node, Outcome};
use sqlx::sqlite::{SqliteConnectOptions, SqlitePool};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const INSERT: &str = "INSERT INTO notes(id, author) SELECT count(*), 'Ada' FROM notes";
const COUNT: &str = "SELECT count(author) FROM notes";

#[tokio::main]
async fn main() -> Result<()> {
    let first = Node::builder("sqlx").start()?;
    let second = Node::builder("diesel").start()?;
    println!("sqlx {}, Diesel {}", with_sqlx(&first).await?, with_diesel(&second)?);
    Ok(())
}

async fn with_sqlx(node: &Node) -> Result<i64> {
    let pool = SqlitePool::connect_with(SqliteConnectOptions::new().filename(node.database("app")?)).await?;
    sqlx::migrate::Migrator::new(Path::new("migrations/sqlx")).await?.run(&pool).await?;

    let mut overtaken = pool.begin().await?;
    sqlx::query(COUNT).fetch_all(&mut *overtaken).await?;
    let mut writers = tokio::task::JoinSet::new();
    for pool in vec![pool.clone(); 100] {
        writers.spawn(async move {
            let mut tx = pool.begin_with("BEGIN IMMEDIATE").await?;
            sqlx::query(INSERT).execute(&mut *tx).await?;
            tx.commit().await
        });
    }
    writers.join_all().await.into_iter().collect::<sqlx::Result<()>>()?;

    let error = sqlx::query(INSERT).execute(&mut *overtaken).await.unwrap_err();
    let code = error.as_database_error().and_then(|error| error.code()?.parse().ok());
    let outcome = code.map_or(Outcome::Failed, Outcome::of);
    assert_eq!(outcome, Outcome::Retry);
    overtaken.rollback().await?;
    Ok(sqlx::query_scalar(COUNT).fetch_one(&pool).await?)
}

fn with_diesel(node: &Node) -> Result<i64> {
    let pool =
        Pool::new(ConnectionManager::<SqliteConnection>::new(node.database("app")?.to_string_lossy()))?;
    let db: &mut SqliteConnection = &mut *pool.get()?;
    db.run_pending_migrations(FileBasedMigrations::from_path("migrations/diesel")?)?;

    let insert = |db: &mut SqliteConnection| diesel::sql_query(INSERT).execute(db);
    let overtaken = db.transaction(|db| {
        sql::<BigInt>(COUNT).get_result::<i64>(db)?;
        std::thread::scope(|scope| {
            for _ in 0..100 {
                scope.spawn(|| pool.get().unwrap().immediate_transaction(insert).unwrap());
            }
        });
        insert(db)
    });
    assert!(overtaken.is_err());
    assert_eq!(outcome(db)?, Outcome::Retry);
    assert!(diesel::sql_query("INSERT INTO notes(id) VALUES(0)").execute(db).is_err());
    assert_eq!(outcome(db)?, Outcome::Failed);
    Ok(sql::<BigInt>(COUNT).get_result(db)?)
}

fn outcome(db: &mut SqliteConnection) -> Result<Outcome> {
    let code: String = sql::<Text>("PRAGMA dqlite_last_code").get_result(db)?;
    Ok(Outcome::of(code.parse()?))
}
