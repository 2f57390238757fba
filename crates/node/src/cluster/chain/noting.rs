//! What going from one configuration to another means for the data directory, and when it cannot be done.

use chinwag_membership::NodeId;
use chinwag_membership::chain::Configuration;
use chinwag_storage::{Store, WriteError};

use super::Ledger;
use crate::buckets::{Bucket, DEFAULT};
use crate::cluster::view::buckets_of;
use crate::config::Config;
use crate::notes;
use crate::place::{slot_of, tree_of};

/// Writes the ledger of a member that went by `before`, and what follows from it for its trees.
pub(crate) fn note(
    store: &Store,
    me: NodeId,
    before: &Configuration,
    ledger: &Ledger,
) -> Result<(), WriteError> {
    let now = &ledger.configuration;
    let names_me = |it: &Configuration| {
        it.members().get(&me).is_some_and(|it| it.identity.is_none_or(|it| it == ledger.identity))
    };
    let is_mine = names_me(now);
    let goes_on = now.version() == before.version() || now.version().follows(before.version());
    // Its claims were about another cluster, or another directory has acknowledged writes in its name.
    let begins_anew = !goes_on || names_me(before) && !is_mine;
    if begins_anew {
        store.set_filled(&store.trees_kept().into_iter().map(|tree| (tree, None)).collect::<Vec<_>>())?;
    }
    if !now.members().is_empty() {
        store.set_own_n(buckets_of(now).own_n())?;
    }
    // A replica group that had no registers had no votes to lose.
    store.registers().mark_repaired(|tree| !before.has_registers(slot_of(tree)));
    // Before the ledger: under an earlier configuration these seats allow no more than the earlier ones did.
    drop(store.put_note(notes::SEATS, &notes::encode(&ledger.seats))?);
    drop(store.put_note(notes::LEDGER, &notes::encode(ledger))?);
    // A slot's first owners have nothing to copy, unless they have lost a disk since.
    let is_new = |slot| begins_anew || before.placement(slot).replicas().is_empty();
    let was_there =
        !begins_anew && before.is_present(me) || now.version().epoch() == 0 || now.members().len() == 1;
    let first = now
        .placements()
        .filter(|&(slot, it)| is_mine && was_there && is_new(slot) && it.named() == 0 && it.has(me));
    store.set_filled(&first.map(|(slot, _)| (tree_of(slot), Some(0))).collect::<Vec<_>>())
}

/// Refuses a cluster in which a bucket has another kind or N than this member was told, or than its keys were written for.
pub(crate) fn check_buckets(
    config: &Config,
    store: &Store,
    before: &Configuration,
    now: &Configuration,
) -> Result<(), String> {
    if now.members().is_empty() {
        return Ok(());
    }
    let (n, written, buckets) = (config.founding.n, buckets_of(before), buckets_of(now));
    let words = |it: &Bucket| format!("kind {} and n {}", it.kind, it.copies(n));
    let goes_on = now.version() == before.version() || now.version().follows(before.version());
    if !goes_on
        && before.version().epoch() > 0
        && !store.registers().trees().map_err(|error| error.to_string())?.is_empty()
    {
        return Err("the data directory has registers of another cluster, which cannot be merged: use another directory".to_owned());
    }
    let with_keys = store.bound().map_err(|error| error.to_string())?.to_buckets;
    for was in with_keys.iter().filter_map(|&it| written.with_id(it)).filter(|_| !before.members().is_empty())
    {
        if buckets.named(&was.name).is_none_or(|is| is.fixed(n) != was.fixed(n)) {
            return Err(format!(
                "the data directory has keys of the bucket {}, written with {}, and the cluster \
                 has no such bucket: use another directory",
                was.name,
                words(was)
            ));
        }
    }
    for told in config.buckets.to_vec().iter().filter(|it| **it != Bucket::new(DEFAULT)) {
        match buckets.named(&told.name) {
            Some(is) if **is == *told => {}
            Some(is) if is.fixed(n) != told.fixed(n) => {
                let setting = if told.name == DEFAULT { " and --last-write-wins" } else { "" };
                return Err(format!(
                    "the cluster has the bucket {name} with {}, and this member is started with {}: these never change, so leave \
                     [buckets.{name}]{setting} out",
                    words(is),
                    words(told),
                    name = told.name
                ));
            }
            Some(_) | None => tracing::warn!(
                "[buckets.{}] is not what the cluster has, and counts at a founding alone: see `chinwag bucket --help`",
                told.name
            ),
        }
    }
    Ok(())
}
