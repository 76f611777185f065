//! Tests sqlx against the server in `$URL`: migrations, type lookup, transactions and pooling.

use std::fmt::Debug;
use std::process::ExitCode;

use futures_util::TryStreamExt;
use sqlx::migrate::Migrator;
use sqlx::postgres::{PgPool, PgPoolOptions};
use sqlx::types::{Decimal, Json, Uuid, time::OffsetDateTime};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Returns the migrator, which takes an advisory lock before it runs.
fn migrator() -> Migrator {
    sqlx::migrate!()
}

#[derive(sqlx::Type, Clone, Copy, PartialEq, Debug)]
#[sqlx(type_name = "kind", rename_all = "lowercase")]
enum Kind {
    Private,
    Business,
}

#[derive(sqlx::FromRow, Debug)]
struct Account {
    id: i64,
    name: String,
    kind: Kind,
    balance: Decimal,
    opened: OffsetDateTime,
}

fn equal<T: PartialEq<U> + Debug, U: Debug>(got: T, want: U) -> Result {
    if got == want { Ok(()) } else { Err(format!("got {got:?}, not {want:?}").into()) }
}

/// Runs a statement that must fail and returns its SQLSTATE.
async fn state(pool: &PgPool, sql: &'static str) -> Result<String> {
    match sqlx::query(sql).execute(pool).await {
        Err(sqlx::Error::Database(error)) => Ok(error.code().unwrap_or_default().into()),
        other => Err(format!("{sql}: {other:?}").into()),
    }
}

async fn migrations(pool: &PgPool) -> Result {
    migrator().run(pool).await?;
    migrator().run(pool).await?;
    let done: Vec<(i64, bool)> =
        sqlx::query_as("SELECT version, success FROM _sqlx_migrations ORDER BY version")
            .fetch_all(pool)
            .await?;
    equal(done, vec![(1, true), (2, true)])
}

async fn rows(pool: &PgPool) -> Result {
    let insert = "INSERT INTO account (name, kind, balance) VALUES ($1, $2, $3) RETURNING id, name, kind, balance, opened";
    let before = OffsetDateTime::now_utc();
    for (name, kind) in [("a", Kind::Private), ("b", Kind::Business)] {
        let made: Account = sqlx::query_as(insert)
            .bind(name)
            .bind(kind)
            .bind(Decimal::new(1050, 2))
            .fetch_one(pool)
            .await?;
        equal((made.name.as_str(), made.kind, made.balance), (name, kind, Decimal::new(1050, 2)))?;
        equal((made.opened - before).whole_minutes(), 0)?;
        let data = Json(vec![Some(1), None]);
        let payment: (Uuid, Vec<String>, Json<Vec<Option<i32>>>) = sqlx::query_as(
            "INSERT INTO payment (account_id, amount, tags, data) VALUES ($1, 1, $2, $3) RETURNING id, tags, data",
        )
        .bind(made.id)
        .bind(["x", "y z"])
        .bind(&data)
        .fetch_one(pool)
        .await?;
        equal((payment.1, payment.2.0), (vec!["x".to_string(), "y z".into()], data.0))?;
    }
    let kinds: Vec<Kind> = vec![Kind::Business];
    let found: Vec<String> = sqlx::query_scalar("SELECT name FROM account WHERE kind = ANY($1)")
        .bind(kinds)
        .fetch_all(pool)
        .await?;
    equal(found, vec!["b"])
}

async fn transactions(pool: &PgPool) -> Result {
    let mut outer = pool.begin().await?;
    sqlx::query("UPDATE account SET balance = 1").execute(&mut *outer).await?;
    let mut inner = sqlx::Connection::begin(&mut *outer).await?;
    sqlx::query("DELETE FROM account").execute(&mut *inner).await?;
    inner.rollback().await?;
    let payments: i64 =
        sqlx::query_scalar("SELECT count(*) FROM payment").fetch_one(&mut *outer).await?;
    equal(payments, 2)?;
    outer.commit().await?;
    // Dropping a transaction rolls it back.
    let mut dropped = pool.begin().await?;
    sqlx::query("DELETE FROM account").execute(&mut *dropped).await?;
    drop(dropped);
    let sum: Decimal =
        sqlx::query_scalar("SELECT sum(balance) FROM account").fetch_one(pool).await?;
    equal(sum, Decimal::new(200, 2))
}

async fn errors(pool: &PgPool) -> Result {
    equal(state(pool, "INSERT INTO account (name) VALUES ('a')").await?, "23505")?;
    equal(state(pool, "UPDATE account SET balance = -1").await?, "23514")?;
    equal(state(pool, "INSERT INTO payment (account_id, amount) VALUES (99, 1)").await?, "23503")?;
    equal(state(pool, "SELECT 1/0").await?, "22012")
}

async fn stream_and_copy(pool: &PgPool) -> Result {
    let mut connection = pool.acquire().await?;
    let mut copy = connection.copy_in_raw("COPY account (name, balance) FROM STDIN").await?;
    for row in 0..5_000 {
        copy.send(format!("row {row}\t{row}\n").into_bytes()).await?;
    }
    equal(copy.finish().await?, 5_000)?;
    let mut rows = sqlx::query_as::<_, (Decimal,)>("SELECT balance FROM account").fetch(pool);
    let mut sum = Decimal::ZERO;
    while let Some((balance,)) = rows.try_next().await? {
        sum += balance;
    }
    equal(sum, Decimal::from(4_999 * 2_500 + 2))
}

async fn concurrent_queries(pool: &PgPool) -> Result {
    let run_query = |n: i32| async move {
        sqlx::query_scalar::<_, i32>("SELECT $1 * 2").bind(n).fetch_one(pool).await
    };
    let all = futures_util::future::try_join_all((0..50).map(run_query)).await?;
    equal(all, (0..50).map(|n| n * 2).collect::<Vec<i32>>())
}

async fn revert_migrations(pool: &PgPool) -> Result {
    migrator().undo(pool, 0).await?;
    equal(state(pool, "SELECT 1 FROM account").await?, "42P01")?;
    sqlx::query("DROP TABLE _sqlx_migrations").execute(pool).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let pool = PgPoolOptions::new().max_connections(4).connect(&std::env::var("URL")?).await?;
    let mut code = ExitCode::SUCCESS;
    macro_rules! cases {
        ($($case:ident)*) => {$(
            match $case(&pool).await {
                Ok(()) => println!("ok {}", stringify!($case).replace('_', " ")),
                Err(error) => {
                    code = ExitCode::FAILURE;
                    println!("FAIL {}: {error}", stringify!($case).replace('_', " "));
                }
            }
        )*};
    }
    cases! { migrations rows transactions errors stream_and_copy concurrent_queries revert_migrations }
    Ok(code)
}
