//! A shopping cart that two devices change concurrently, and that the application reconciles.
//!
//! Start a cluster as the README describes, and run:
//!
//! ```sh
//! cargo run --example shopping_cart -- 127.0.0.1:7001 cluster/cluster.secret
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use chinwag_client::{Client, Context};

const KEY: &str = "carts/alice";

/// A cart that counts how often each item was added or removed. An item with an odd count is in the cart.
///
/// This is a causal-length set (Yu and Rostad, "A Low-Cost Set CRDT Based on Causal Lengths", 2020).
#[derive(Debug)]
struct Cart {
    changes: BTreeMap<String, u64>,
    /// Identifies the versions that were read. Saving the cart replaces exactly those versions.
    context: Context,
}

impl Cart {
    /// Reads the cart and merges its siblings. For each item, the highest count wins.
    async fn load(client: &Client) -> Result<Self> {
        let result = client.get(KEY).await?;
        let mut changes = BTreeMap::new();
        for sibling in &result.siblings {
            for (item, count) in serde_json::from_slice::<BTreeMap<String, u64>>(&sibling.value)? {
                let highest = changes.entry(item).or_default();
                *highest = count.max(*highest);
            }
        }
        Ok(Self { changes, context: result.context })
    }

    async fn save(self, client: &Client) -> Result<()> {
        client.put(KEY, serde_json::to_vec(&self.changes)?).context(self.context).await?;
        Ok(())
    }

    fn set(&mut self, item: &str, is_wanted: bool) {
        if self.items().contains(&item) != is_wanted {
            *self.changes.entry(item.to_owned()).or_default() += 1;
        }
    }

    fn items(&self) -> Vec<&str> {
        self.changes.iter().filter(|(_, count)| *count % 2 == 1).map(|(item, _)| item.as_str()).collect()
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, secret_file] = arguments.as_slice() else {
        bail!("usage: shopping_cart NODE_ADDRESS SECRET_FILE");
    };
    let client = Client::connect(address, secret_file)?;

    let mut cart = Cart::load(&client).await?;
    cart.set("milk", true);
    cart.save(&client).await?;

    // Both devices read the cart before either device writes, so the writes are concurrent.
    let mut phone = Cart::load(&client).await?;
    let mut laptop = Cart::load(&client).await?;
    phone.set("eggs", true);
    phone.save(&client).await?;
    laptop.set("milk", false);
    laptop.set("tea", true);
    laptop.save(&client).await?;
    println!("siblings after the concurrent writes: {}", client.get(KEY).await?.siblings.len());

    let merged = Cart::load(&client).await?;
    println!("merged cart: {}", merged.items().join(", "));
    merged.save(&client).await?;
    println!("siblings after the merge: {}", client.get(KEY).await?.siblings.len());
    client.close().await;
    Ok(())
}
