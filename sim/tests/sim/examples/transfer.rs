//! Transfers between accounts. The process that makes them may crash in the middle.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, Error, Json};
use dunlin_sim::{Cluster, Faults, Net, Result};
use serde::{Deserialize, Serialize};

const ACCOUNTS: u64 = 3;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Account {
    balance: i64,
    /// The bookings that the balance contains. A real bank forgets them after some days.
    booked: BTreeSet<String>,
}

/// What is to be done. It is stored before anything is done, and deleted afterwards.
#[derive(PartialEq, Serialize, Deserialize)]
struct Transfer {
    id: String,
    from: String,
    to: String,
    amount: i64,
}

/// One half of a transfer.
struct Booking {
    id: String,
    account: String,
    amount: i64,
}

impl Transfer {
    /// Returns both halves. An account may pay itself, so each half has an id of its own.
    fn bookings(&self) -> [Booking; 2] {
        let booking = |name: &str, account: &String, amount| Booking {
            id: format!("{} {name}", self.id),
            account: account.clone(),
            amount,
        };
        [
            booking("out", &self.from, -self.amount),
            booking("in", &self.to, self.amount),
        ]
    }
}

/// Changes a balance, once for each booking.
async fn book(client: &Client, booking: Booking) -> Result<(), Error> {
    let change = client.update(&booking.account, |account: Option<Json<Account>>| {
        let mut account = account.unwrap_or_default();
        if account.booked.insert(booking.id.clone()) {
            account.balance += booking.amount;
        }
        Some(account)
    });
    change.await.map(drop)
}

/// Wrong: after a crash the whole transfer is made again, although a half of it was done.
async fn book_again(client: &Client, booking: Booking) -> Result<(), Error> {
    let change = client.update(&booking.account, |account: Option<Json<Account>>| {
        let mut account = account.unwrap_or_default();
        account.balance += booking.amount;
        Some(account)
    });
    change.await.map(drop)
}

/// How a service changes a balance.
trait Book: AsyncFn(&Client, Booking) -> Result<(), Error> + Copy + 'static {}
impl<T: AsyncFn(&Client, Booking) -> Result<(), Error> + Copy + 'static> Book for T {}

async fn make(client: &Client, transfer: &Transfer, book: impl Book) -> Result<(), Error> {
    client.put(&transfer.id, Json(transfer)).await?;
    end(client, transfer, book).await
}

/// Does what is left of a transfer.
async fn end(client: &Client, transfer: &Transfer, book: impl Book) -> Result<(), Error> {
    for booking in transfer.bookings() {
        book(client, booking).await?;
    }
    client.delete(&transfer.id).await.map(drop)
}

/// Ends the transfers that a crash has interrupted.
async fn recover(client: &Client, book: impl Book) -> Result<(), Error> {
    let mut interrupted = client.scan().prefix("transfer:");
    while let Some(entry) = interrupted.next().await {
        end(client, &entry?.json()?, book).await?;
    }
    Ok(())
}

/// Makes transfers with processes that crash, and counts the money.
async fn no_money_is_lost_or_made(net: Net, book: impl Book) -> Result {
    let processes = net.spawn_each(8, |process| {
        let net = net.clone();
        async move {
            let client = net.client().await?;
            for number in 0..5 {
                let account = || format!("account:{}", net.random() % ACCOUNTS);
                let transfer = Transfer {
                    id: format!("transfer:{process}-{number}"),
                    from: account(),
                    to: account(),
                    amount: 10,
                };
                // A process that crashes is a future that is dropped.
                let crash = Duration::from_millis(net.random() % 200);
                let _ = tokio::time::timeout(crash, make(&client, &transfer, book)).await;
            }
            Ok::<_, dunlin_sim::Error>(())
        }
    });
    processes.join().await?;

    net.healed().await;
    let client = net.client().await?;
    recover(&client, book).await?;
    let mut sum = 0;
    for number in 0..ACCOUNTS {
        let account = client.get(format!("account:{number}")).json::<Account>();
        sum += account.await?.unwrap_or_default().balance;
    }
    assert_eq!(sum, 0, "all accounts together began with 0");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_right_transfers_pass() {
    let cluster = Cluster::new(5).seeds(0..3).faults(Faults::random());
    cluster.run(async |net| no_money_is_lost_or_made(net, book).await);
}

#[test]
#[ignore = "long"]
fn a_transfer_that_is_made_again_is_caught() {
    let cluster = Cluster::new(5).seeds(0..10);
    let failure = cluster
        .try_run(async |net| no_money_is_lost_or_made(net, book_again).await)
        .expect_err("a process crashes between the two accounts");
    assert!(failure.why.contains("began with 0"), "{failure}");
}
