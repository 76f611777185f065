//! Tests the retries, rollbacks and errors of `basalt-client` on one instance.

use std::time::Duration;

use basalt_client::{
    Client, Config, Error, IsolationLevel, SqlState, Transaction, TransactionOptions,
};
use tokio::sync::{Barrier, Notify};

use crate::process_cluster::{Cluster, run};

const ADD: &str = "UPDATE account SET n = n + $2 WHERE id = $1";
const READ: &str = "SELECT n FROM account WHERE id = $1";
const DUPLICATE: &str = "INSERT INTO account VALUES (1, 0)";

/// Resets both accounts to zero and returns their previous balances.
async fn take_balances(client: &Client) -> Vec<i32> {
    let rows = client.query("SELECT n FROM account ORDER BY id", &[]).await.unwrap();
    client.execute("UPDATE account SET n = 0", &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn transactions_are_retried_or_rolled_back() {
    let cluster = Cluster::start(1, 1, &[]);
    run(async {
        let client = &Client::connect(cluster.config(0).max_retries(3)).await.unwrap();
        client.execute("CREATE TABLE account (id int PRIMARY KEY, n int)", &[]).await.unwrap();
        client.execute("INSERT INTO account VALUES (1, 0), (2, 0)", &[]).await.unwrap();
        conflicts_are_retried_up_to_the_limit(client).await;
        deadlocks_are_retried(client).await;
        procedures_are_not_repeated(client).await;
        failed_statements_prevent_the_commit(client).await;
        abandoned_transactions_roll_back(client).await;
        misuse_is_rejected(client).await;

        let wrong: Config = cluster.url(0).replace("App-pass1", "wrong").parse().unwrap();
        let error = Client::connect(wrong).await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::INVALID_PASSWORD));
        assert!(!format!("{client:?}").contains("App-pass1"));
        let second_seed = cluster.url(0).replace('@', "@127.0.0.1:1,");
        assert!(Client::connect(second_seed.parse().unwrap()).await.unwrap().is_basalt());

        // The commit is sent to a process that never reads it. The only connection of a new client
        // must have committed before, because a failure to prepare `COMMIT` is safely retried.
        let client = &Client::connect(cluster.config(0)).await.unwrap();
        client.transaction(|tx| async move { tx.execute(ADD, &[&1, &1]).await }).await.unwrap();
        let (process, stopped) = (&cluster.processes[0], &Notify::new());
        let body = |tx: Transaction| async move {
            tx.execute(ADD, &[&1, &1]).await?;
            process.signal("-STOP");
            stopped.notify_one();
            Ok(())
        };
        let kill = async {
            stopped.notified().await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            process.signal("-KILL");
        };
        let (result, ()) = tokio::join!(client.transaction(body), kill);
        assert!(matches!(result, Err(Error::OutcomeUnknown(_))), "{result:?}");
    });
}

async fn conflicts_are_retried_up_to_the_limit(client: &Client) {
    for conflicts in [3, 4] {
        let result = client.transaction(|tx| async move {
            let seen: i32 = tx.query_one(READ, &[&1]).await?.get(0);
            if tx.retries() < conflicts {
                client.execute(ADD, &[&1, &1]).await?;
            }
            // The client must notice a conflict even if the application does not.
            let _ = tx.execute(ADD, &[&2, &seen]).await;
            Ok::<_, Error>(())
        });
        let code = result.await.err().and_then(|error| error.code().cloned());
        let expected = match conflicts {
            3 => (None, vec![3, 3]),
            _ => (Some(SqlState::T_R_SERIALIZATION_FAILURE), vec![4, 0]),
        };
        assert_eq!((code, take_balances(client).await), expected);
    }
}

async fn procedures_are_not_repeated(client: &Client) {
    let block = "DO $$ BEGIN UPDATE account SET n = n + 1; COMMIT;
                 RAISE 'conflict' USING ERRCODE = '40001'; END $$";
    let error = client.execute(block, &[]).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
    assert_eq!(take_balances(client).await, [1, 1]);
}

async fn deadlocks_are_retried(client: &Client) {
    let (both_locked, before) = (&Barrier::new(2), client.statistics().conflict_retries);
    let options = TransactionOptions::default().isolation(IsolationLevel::ReadCommitted);
    let add_to_both = |first: i32| {
        client.transaction_with(options, move |tx| async move {
            // The server would resolve the deadlock of a block without a savepoint by itself.
            tx.execute("SAVEPOINT s", &[]).await?;
            tx.execute(ADD, &[&first, &1]).await?;
            if tx.retries() == 0 {
                both_locked.wait().await;
            }
            tx.execute(ADD, &[&(3 - first), &1]).await
        })
    };
    tokio::try_join!(add_to_both(1), add_to_both(2)).unwrap();
    assert!(client.statistics().conflict_retries > before);
    assert_eq!(take_balances(client).await, [2, 2]);
}

async fn failed_statements_prevent_the_commit(client: &Client) {
    let swallowed = client.transaction(|tx| async move {
        tx.execute(ADD, &[&1, &1]).await?;
        let _ = tx.execute(DUPLICATE, &[]).await;
        Ok::<_, Error>(())
    });
    let error = swallowed.await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
    assert!(error.to_string().contains("duplicate key"), "{error}");
    let declined = client.transaction(|tx| async move {
        tx.execute(ADD, &[&1, &1]).await?;
        Err::<(), Box<dyn std::error::Error>>("declined".into())
    });
    assert_eq!(declined.await.unwrap_err().to_string(), "declined");
    let recovered = client.transaction(|tx| async move {
        tx.execute("SAVEPOINT a", &[]).await?;
        assert!(tx.execute(DUPLICATE, &[]).await.is_err());
        tx.execute("ROLLBACK TO a", &[]).await?;
        tx.execute(ADD, &[&2, &1]).await
    });
    assert_eq!(recovered.await.unwrap(), 1);
    let read_only = TransactionOptions::default().read_only();
    let write =
        client.transaction_with(read_only, |tx| async move { tx.execute(ADD, &[&1, &1]).await });
    assert_eq!(write.await.unwrap_err().code(), Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
    assert_eq!(take_balances(client).await, [0, 1]);
}

async fn abandoned_transactions_roll_back(client: &Client) {
    let (written, mut has_written) = tokio::sync::mpsc::unbounded_channel();
    let owned = client.clone();
    // Spawning also checks that the future is `Send`.
    let task = tokio::spawn(async move {
        let written = &written;
        let body = |tx: Transaction| async move {
            tx.execute(ADD, &[&1, &1]).await?;
            written.send(()).unwrap();
            std::future::pending::<Result<(), Error>>().await
        };
        owned.transaction(body).await
    });
    has_written.recv().await.unwrap();
    task.abort();
    let timed_out = client.transaction(|tx| async move {
        tx.execute(ADD, &[&1, &1]).await?;
        let slow = tx.execute("SELECT pg_sleep(60)", &[]);
        assert!(tokio::time::timeout(Duration::from_millis(50), slow).await.is_err());
        Ok(())
    });
    assert!(matches!(timed_out.await, Err(Error::Usage(_))));
    assert_eq!(take_balances(client).await, [0, 0]);
}

async fn misuse_is_rejected(client: &Client) {
    for sql in ["BEGIN", "/* pooled */ set search_path = x", "COPY account FROM STDIN"] {
        assert!(matches!(client.execute(sql, &[]).await, Err(Error::Usage(_))), "{sql}");
    }
    let committing = client.transaction(|tx| async move { tx.execute("COMMIT", &[]).await });
    assert!(matches!(committing.await, Err(Error::Usage(_))));
    let escaped = client.transaction(|tx| async move { Ok::<_, Error>(tx) }).await.unwrap();
    assert!(matches!(escaped.execute(ADD, &[&1, &1]).await, Err(Error::Usage(_))));
    assert!(matches!(client.query_one(READ, &[&"one"]).await, Err(Error::Postgres(_))));
    assert!(matches!(client.query_one(READ, &[&3]).await, Err(Error::RowCount(0))));
    assert!(matches!(client.query_opt("TABLE account", &[]).await, Err(Error::RowCount(2))));
}
