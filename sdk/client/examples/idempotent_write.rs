//! Makes a write safe to repeat, so that an unknown outcome can be resolved by trying again.
//!
//! ```sh
//! cargo run -p basalt-client --example idempotent_write -- URL
//! ```

use basalt_client::{Client, Error};

/// Records a payment exactly once, however often this is called with the same `request_id`.
async fn record_payment(client: &Client, request_id: &str, amount: i64) -> Result<(), Error> {
    let insert = "INSERT INTO example_payment VALUES ($1, $2) ON CONFLICT (request_id) DO NOTHING";
    let mut attempts = 1;
    loop {
        match client.execute(insert, &[&request_id, &amount]).await {
            // The client never repeats a write that may have committed. Here the key makes it safe.
            Err(Error::OutcomeUnknown(_)) if attempts < 5 => attempts += 1,
            result => return result.map(drop),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("usage: idempotent_write URL")?;
    let client = Client::connect(url.parse()?).await?;
    let create = "CREATE TABLE example_payment (request_id text PRIMARY KEY, amount bigint)";
    client.execute(create, &[]).await?;
    record_payment(&client, "order-17", 250).await?;
    record_payment(&client, "order-17", 250).await?;
    let count = client.query_one("SELECT count(*) FROM example_payment", &[]).await?;
    println!("payments: {}", count.get::<_, i64>(0));
    client.execute("DROP TABLE example_payment", &[]).await?;
    Ok(())
}
