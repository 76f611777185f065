//! Transfers money between accounts from several tasks, and shows that the total is preserved.
//!
//! Start a cluster with `basalt demo --nodes 6`, and pass one of the URLs that it prints:
//!
//! ```sh
//! cargo run -p basalt-client --example bank -- URL
//! ```

use basalt_client::{Client, Error};

const ACCOUNTS: i32 = 20;

/// The error of a transfer. Returning either variant from a transaction rolls it back.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("insufficient funds")]
    InsufficientFunds,
    #[error(transparent)]
    Database(#[from] Error),
}

async fn transfer(client: &Client, from: i32, to: i32, amount: i64) -> Result<(), TransferError> {
    let change = "UPDATE bank_account SET balance = balance + $1 WHERE id = $2 RETURNING balance";
    client
        .transaction(|tx| async move {
            // The first statement takes the transaction to the owner of the account `from`.
            let balance: i64 = tx.query_one(change, &[&-amount, &from]).await?.get(0);
            if balance < 0 {
                return Err(TransferError::InsufficientFunds);
            }
            tx.execute(change, &[&amount, &to]).await?;
            Ok(())
        })
        .await
}

async fn run_teller(client: Client) -> Result<(), Error> {
    for _ in 0..50 {
        let (from, to) = (fastrand::i32(0..ACCOUNTS), fastrand::i32(0..ACCOUNTS));
        match transfer(&client, from, to, fastrand::i64(1..=80)).await {
            Ok(()) | Err(TransferError::InsufficientFunds) => {}
            Err(TransferError::Database(error)) => return Err(error),
        }
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("usage: bank URL")?;
    let client = Client::connect(url.parse()?).await?;
    client
        .execute("CREATE TABLE bank_account (id integer PRIMARY KEY, balance bigint)", &[])
        .await?;
    for id in 0..ACCOUNTS {
        client.execute("INSERT INTO bank_account VALUES ($1, 100)", &[&id]).await?;
    }

    let tellers: Vec<_> = (0..4).map(|_| tokio::spawn(run_teller(client.clone()))).collect();
    for teller in tellers {
        teller.await??;
    }

    let total = client.query_one("SELECT sum(balance)::bigint FROM bank_account", &[]).await?;
    println!("total: {}\n{:#?}", total.get::<_, i64>(0), client.statistics());
    client.execute("DROP TABLE bank_account", &[]).await?;
    Ok(())
}
