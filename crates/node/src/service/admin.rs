//! What an operator changes: who is a member, and which buckets there are. Puts it in the chain's words, and says what it moves.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::chain::{Change, ChangeError, Configuration, Reports};
use chinwag_membership::{Copies, Name};
use chinwag_protocol::admin::{BucketKind, BucketSettings, Move, Plan, RingChange};
use chinwag_protocol::wire::{Refusal, Response};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Member;
use crate::buckets::{Bucket, Buckets, Kind, SIBLINGS_MAX};
use crate::cluster::MEMBER_TIMEOUT;
use crate::cluster::view::View;
use crate::cluster::wire::Sizes;
use crate::place::tree_of;

/// The size of keys is estimated from so many keys of so many trees.
const SAMPLE: usize = 8;

impl Member {
    pub(super) async fn change_ring(&self, asked: &RingChange) -> Result<Plan, Refusal> {
        let mut planned = None;
        let mut wish = |view: &View, reports: &Reports| {
            view.check_has_cluster()?;
            let (newest, change) = (&view.configuration, change_of(view, asked)?);
            let next = newest.after(&change, reports).map_err(invalid)?;
            let endangered = newest.endangered(&change.remove, reports).into_iter().collect();
            planned = Some((next.as_ref().unwrap_or(newest).clone(), endangered, reports.clone()));
            Ok(next.filter(|_| !asked.dry_run))
        };
        self.cluster.decide(&mut wish).await?;
        let Some((next, endangered, reports)) = planned else { return Ok(Plan::default()) };
        let sizes = reports.into_keys().map(|member| async move {
            if member == self.cluster.me {
                return Some(self.sizes());
            }
            timeout(MEMBER_TIMEOUT, self.cluster.sizes(member)).await.ok()?.ok()
        });
        Ok(Plan {
            epoch: next.version().epoch(),
            moves: moves(&next, join_all(sizes).await.into_iter().flatten()),
            endangered,
        })
    }

    /// Lets the registers that have lost too many copies go on from what is left; returns their partitions.
    pub(super) async fn salvage(&self, dry_run: bool) -> Result<Vec<u16>, Refusal> {
        let (view, reports) = self.cluster.poll_all().await;
        let lost = view.configuration.lost_registers(&reports);
        let owners: BTreeSet<_> = lost.iter().flat_map(|&it| view.owners(tree_of(it))).collect();
        for owner in owners.into_iter().filter(|_| !dry_run) {
            if !matches!(timeout(MEMBER_TIMEOUT, self.cluster.salvage(owner, &lost)).await, Ok(Ok(()))) {
                return Err(Refusal::unknown(format!("{} did not answer: ask again", view.name(owner))));
            }
        }
        Ok(lost.iter().map(|it| it.partition).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// How much this member holds.
    pub(super) fn sizes(&self) -> Sizes {
        let trees = self.store.trees_with_data();
        let sampled = trees.iter().step_by(trees.len() / SAMPLE + 1);
        let pages = sampled.filter_map(|&tree| self.store.states_of(tree, None, SAMPLE).ok());
        let (keys, bytes) =
            pages.fold((0, 0), |(keys, bytes), it| (keys + it.states.len() as u64, bytes + it.bytes()));
        Sizes {
            keys: trees.into_iter().map(|it| (it, self.store.keys_in(it))).collect(),
            bytes_per_key: bytes / keys.max(1),
        }
    }

    pub(super) fn buckets(&self) -> Result<Response, Refusal> {
        let settings = |it: Bucket| BucketSettings {
            kind: Some(match it.kind {
                Kind::Siblings => BucketKind::Siblings,
                Kind::Lww => BucketKind::Lww,
                Kind::Register => BucketKind::Register,
            }),
            n: Some(it.copies(self.config.founding.n).get()),
            ttl: it.ttl,
            value_bytes_max: it.value_bytes_max.or(Some(self.config.limits.value_bytes)),
            siblings_max: it.siblings_max.or(Some(SIBLINGS_MAX)).filter(|_| it.kind == Kind::Siblings),
            name: it.name,
        };
        Ok(Response::Buckets(self.cluster.view().buckets()?.to_vec().into_iter().map(settings).collect()))
    }

    pub(super) async fn create_bucket(&self, settings: &BucketSettings) -> Result<(), Refusal> {
        let bucket = with_settings(&Bucket::new(&settings.name), settings)?;
        let mut wish = |view: &View, reports: &Reports| match view.buckets()?.named(&bucket.name) {
            Some(known) if **known != bucket => Err(Refusal::invalid(format!(
                "the bucket {} is there with other settings: `chinwag bucket list` shows them, `chinwag bucket set` changes limits",
                bucket.name
            ))),
            Some(_) | None => with_bucket(view, reports, bucket.clone()),
        };
        self.cluster.decide(&mut wish).await
    }

    pub(super) async fn set_bucket(&self, settings: &BucketSettings) -> Result<(), Refusal> {
        let mut wish = |view: &View, reports: &Reports| {
            with_bucket(
                view,
                reports,
                with_settings(view.buckets()?.bucket(Some(&settings.name))?, settings)?,
            )
        };
        self.cluster.decide(&mut wish).await
    }
}

fn invalid(error: impl ToString) -> Refusal {
    Refusal::invalid(error.to_string())
}

fn change_of(view: &View, asked: &RingChange) -> Result<Change, Refusal> {
    let names =
        |names: &[String]| names.iter().map(Name::new).collect::<Result<Vec<_>, _>>().map_err(invalid);
    if let Some(name) = asked.join.iter().find(|it| asked.leave.contains(it) || asked.remove.contains(it)) {
        return Err(Refusal::invalid(format!(
            "{name} cannot replace itself: on an empty data directory it is filled again unasked"
        )));
    }
    let with_tokens = |name: Name| match view.members.get(&name.id()) {
        Some(known) => Ok((name, known.record.tokens.clone())),
        None => Err(invalid(ChangeError::NotWaiting(name))),
    };
    let remove = names(&asked.remove)?;
    let is_survivor = |name: &&Name| view.survivors.contains_key(&name.id());
    if let Some(name) = remove.iter().find(is_survivor).filter(|_| !asked.data_is_lost) {
        return Err(Refusal::invalid(format!(
            "{name} holds data of an earlier cluster that this one does not have: `chinwag status` says how to return to it. \
             --data-is-lost continues without that data"
        )));
    }
    let (abandon, remove) = remove
        .into_iter()
        .partition(|name| is_survivor(&name) && view.configuration.role(name.id()).is_none());
    Ok(Change {
        join: names(&asked.join)?.into_iter().map(with_tokens).collect::<Result<_, _>>()?,
        leave: names(&asked.leave)?,
        remove,
        abandon,
        data_is_lost: asked.data_is_lost,
        ..Change::default()
    })
}

/// Who gains and loses what under a configuration. A tree is as large as its largest copy.
fn moves(next: &Configuration, sizes: impl Iterator<Item = Sizes>) -> Vec<Move> {
    let mut largest = BTreeMap::new();
    for Sizes { keys, bytes_per_key } in sizes {
        for (tree, keys) in keys {
            let size = largest.entry(tree).or_insert((0, 0));
            *size = (keys, keys.saturating_mul(bytes_per_key)).max(*size);
        }
    }
    let mut moves: BTreeMap<&Name, Move> = BTreeMap::new();
    for (slot, placement) in next.placements() {
        let (keys, bytes) = largest.get(&tree_of(slot)).copied().unwrap_or_default();
        for (id, member) in placement.owners().filter_map(|id| next.members().get_key_value(&id)) {
            if !placement.replicas().contains(id) {
                moves.entry(&member.name).or_default().loses += 1;
            } else if !placement.readers().contains(id) {
                let it = moves.entry(&member.name).or_default();
                (it.gains, it.keys, it.bytes) =
                    (it.gains + 1, it.keys.saturating_add(keys), it.bytes.saturating_add(bytes));
            }
        }
    }
    moves.into_iter().map(|(name, it)| Move { member: name.to_string(), ..it }).collect()
}

fn with_settings(bucket: &Bucket, settings: &BucketSettings) -> Result<Bucket, Refusal> {
    Ok(Bucket {
        name: bucket.name.clone(),
        kind: settings.kind.map_or(bucket.kind, |kind| match kind {
            BucketKind::Siblings => Kind::Siblings,
            BucketKind::Lww => Kind::Lww,
            BucketKind::Register => Kind::Register,
        }),
        n: settings.n.map(Copies::new).transpose().map_err(invalid)?.or(bucket.n),
        ttl: settings.ttl.or(bucket.ttl).filter(|it| !it.is_zero()),
        value_bytes_max: settings.value_bytes_max.or(bucket.value_bytes_max),
        siblings_max: settings.siblings_max.or(bucket.siblings_max),
    })
}

/// The next configuration with this bucket, if its table makes sense then.
fn with_bucket(view: &View, reports: &Reports, bucket: Bucket) -> Result<Option<Configuration>, Refusal> {
    let others = view.configuration.buckets().iter().filter(|it| it.name != bucket.name);
    Buckets::new(others.chain([&bucket]).cloned()).map_err(invalid)?;
    view.configuration.after(&Change { bucket: Some(bucket), ..Change::default() }, reports).map_err(invalid)
}
