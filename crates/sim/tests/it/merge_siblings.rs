//! An application's test: both sides of a network partition change a cart, and the siblings are merged.

use std::collections::BTreeSet;

use chinwag_client::Consistency;
use chinwag_client::merge::{self, Merge};
use chinwag_sim::testing::simulate;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Cart(BTreeSet<String>);

impl Merge for Cart {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[test]
fn cart_keeps_the_items_of_both_sides() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    simulate(1, &["a", "b", "c"], async |cluster| {
        let add = |item: &'static str| merge::with(move |cart: &mut Cart| cart.0.extend([item.to_owned()]));
        let laptop = cluster.client("a");
        // Node c will be alone, where a quorum is unavailable.
        let phone = cluster.client("c").consistency(Consistency::One);

        cluster.partition(&[&["a", "b"], &["c"]]);
        laptop.update("cart", add("milk")).await?;
        phone.update("cart", add("tea")).await?;

        cluster.heal();
        cluster.settle().await;
        assert_eq!(laptop.get("cart").await?.siblings.len(), 2);

        // The next update merges the siblings, and replaces them with one value.
        laptop.update("cart", add("eggs")).await?;
        let siblings = laptop.get("cart").await?.siblings;
        assert_eq!(siblings.len(), 1);
        assert_eq!(Vec::from_iter(Cart::of(&siblings)?.0), ["eggs", "milk", "tea"]);
        Ok(())
    })
}
