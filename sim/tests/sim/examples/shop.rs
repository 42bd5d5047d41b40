//! A shop that must not sell more pens than it has.

use std::time::Duration;

use dunlin_client::{Client, Error};
use dunlin_sim::{Cluster, Fault, Faults, Net, Result};
use tokio::time::timeout;

const PENS: i64 = 60;

/// Sells a pen. Returns `false` if there is none left.
async fn buy(client: &Client) -> Result<bool, Error> {
    let pens = client.update("pens", |pens: Option<i64>| match pens {
        Some(pens) if pens > 0 => Some(pens - 1),
        none_left => none_left,
    });
    Ok(pens.await?.written.is_some())
}

/// Wrong: somebody else may buy the last pen after the look at the stock.
async fn look_and_buy(client: &Client) -> Result<bool, Error> {
    if client.get("pens").number().await?.unwrap_or(0) == 0 {
        return Ok(false);
    }
    client.increment("pens", -1).await?;
    Ok(true)
}

/// Wrong: a sale that takes too long may still be made, and the next round makes another one.
async fn buy_impatiently(client: &Client) -> Result<bool, Error> {
    loop {
        if let Ok(sale) = timeout(Duration::from_millis(200), buy(client)).await {
            return sale;
        }
    }
}

/// Lets 16 buyers take pens until there are none, and counts.
async fn nothing_is_sold_twice(
    net: Net,
    buy: impl AsyncFn(&Client) -> Result<bool, Error> + Copy + 'static,
) -> Result {
    let client = net.client().await?;
    client.put("pens", PENS).await?;
    let buyers = net.spawn_each(16, |_| {
        let (client, net) = (client.clone(), net.clone());
        async move {
            let (mut sold, mut unknown) = (0, 0);
            for _ in 0..10 {
                match buy(&client).await {
                    Ok(true) => sold += 1,
                    Ok(false) => break,
                    Err(_) => unknown += 1,
                }
                net.sleep(Duration::from_millis(net.random() % 500)).await;
            }
            Ok::<_, Error>((sold, unknown))
        }
    });
    let bought = buyers.join().await?;
    let sold: i64 = bought.iter().map(|(sold, _)| sold).sum();
    let unknown: i64 = bought.iter().map(|(_, unknown)| unknown).sum();

    net.healed().await;
    let left = client.get("pens").number().await?.ok_or("no stock")?;
    assert!(left >= 0, "{} pens too many were sold", -left);
    let gone = PENS - left;
    assert!(
        (sold..=sold + unknown).contains(&gone),
        "{gone} pens are gone, but {sold} were sold, and {unknown} buyers do not know"
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_right_shop_passes() {
    let cluster = Cluster::new(5).seeds(0..3).faults(Faults::random());
    cluster.run(async |net| nothing_is_sold_twice(net, buy).await);
}

#[test]
#[ignore = "long"]
fn a_look_before_the_sale_is_caught() {
    let cluster = Cluster::new(3).seeds(0..20);
    let failure = cluster.try_run(async |net| nothing_is_sold_twice(net, look_and_buy).await);
    let failure = failure.expect_err("16 buyers want the last pen");
    assert!(failure.why.contains("too many were sold"), "{failure}");
}

#[test]
fn an_impatient_retry_is_caught() {
    let slow = |disk| Fault::slow_disk(disk, Duration::from_millis(100));
    let faults = Faults::schedule((1..=3).map(slow));
    let cluster = Cluster::new(3).seeds(0..10).faults(faults);
    let failure = cluster.try_run(async |net| nothing_is_sold_twice(net, buy_impatiently).await);
    let failure = failure.expect_err("some sales take too long");
    assert!(failure.why.contains("pens are gone"), "{failure}");
}
