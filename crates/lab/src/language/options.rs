//! The options to which the command table refers, with their documentation.

/// The documentation of one `name=value` option.
#[derive(PartialEq, Eq)]
pub(super) struct OptionHelp {
    pub(super) name: &'static str,
    /// The alternatives, separated by `|`. Placeholders are in capitals.
    pub(super) values: &'static str,
    pub(super) meaning: &'static str,
}

impl OptionHelp {
    pub(super) fn usage(&self) -> String {
        format!("{}={}", self.name, self.values.replace('|', " | "))
    }
}

pub(super) const REQUEST_OPTIONS: &[OptionHelp] = &[
    OptionHelp {
        name: "consistency",
        values: "one|quorum|all|NUMBER",
        meaning: "Sets both `r` and `w`. The default is `quorum`, a majority of the N replicas. A cluster \
                  with zones also accepts `local_one`, `local_quorum` and `each_quorum`.",
    },
    OptionHelp {
        name: "r",
        values: "one|quorum|all|NUMBER",
        meaning: "The number of replicas that must respond to a read.",
    },
    OptionHelp {
        name: "w",
        values: "one|quorum|all|NUMBER",
        meaning: "The number of replicas that must store a write.",
    },
    OptionHelp {
        name: "quorum",
        values: "sloppy|strict",
        meaning: "A strict quorum counts only the key's N replicas. A sloppy quorum may also count other \
                  nodes (fallbacks) in place of unreachable replicas. The default is `sloppy`.",
    },
    OptionHelp {
        name: "max-staleness",
        values: "DURATION|off",
        meaning: "How stale the result of a get may be. One replica answers alone if it can prove the bound, and \
                  otherwise the get uses a strict quorum. A bound needs `quorum=strict`, and then covers the \
                  strict quorum puts, or `r=all`, and then covers every put that a replica stores. The default \
                  is `off`.",
    },
    OptionHelp {
        name: "timeout",
        values: "DURATION",
        meaning: "How long the coordinator may take to complete the request. The default is 5s.",
    },
];

pub(super) const KIND: &[OptionHelp] = &[
    OptionHelp {
        name: "kind",
        values: "siblings|lww|register|typed",
        meaning: "How concurrent writes are resolved. `siblings`, the default, keeps all concurrent values. \
              `lww` keeps the value with the latest timestamp. `register` makes each key linearizable. \
              `typed` stores counters, sets and hashes, and merges concurrent changes.",
    },
    OptionHelp {
        name: "delete-retention",
        values: "DURATION|off",
        meaning: "How long a bucket with `kind=siblings` keeps a tombstone at least. The default is 24h.",
    },
];

pub(super) const CLUSTER: &[OptionHelp] = &[
    OptionHelp {
        name: "n",
        values: "NUMBER|all",
        meaning: "The replication factor, from 1 to 15. The default is 3, or the number of nodes in a \
                  smaller cluster. With `n=all`, every node stores every key. The consistency levels \
                  `quorum` and `all` then depend on the current number of nodes.",
    },
    OptionHelp {
        name: "read-repair",
        values: "off|background|blocking",
        meaning: "When a get updates the stale replicas that it finds: never, after its response, or before \
                  its response. The default is `background`.",
    },
    OptionHelp {
        name: "hinted-handoff",
        values: "on|off",
        meaning: "Whether a write for an unreachable replica is stored as a hint and delivered later. The \
                  default is `on`. With `off`, no other node takes the place of an unreachable replica.",
    },
    OptionHelp {
        name: "anti-entropy",
        values: "DURATION|off",
        meaning: "The mean interval between a node's Merkle tree comparisons, at least 100ms. The \
                  default is 1s. These comparisons ignore the writes of the last 5 to 10 seconds.",
    },
    OptionHelp {
        name: "latency",
        values: "DURATION",
        meaning: "The one-way delay between nodes. The default is 10ms. A client is always 1ms from its \
                  node.",
    },
    OptionHelp {
        name: "partitions",
        values: "NUMBER",
        meaning: "The number of partitions of the ring: a power of two up to 1024. The default is 16.",
    },
    OptionHelp {
        name: "zones",
        values: "ZONE,...",
        meaning: "The zone of each node, in the order in which the nodes are listed. By default there are no \
                  zones.",
    },
    OptionHelp {
        name: "preset",
        values: "four-node",
        meaning: "Creates four nodes, replica0 to replica3, so do not list any node names. The keys are the \
                  numbers 0 to 255, which are placed on the ring in numerical order.",
    },
    OptionHelp {
        name: "seed",
        values: "NUMBER",
        meaning: "The seed of all random choices. The default is 1.",
    },
];

pub(super) const BUCKET: &[OptionHelp] = &[
    OptionHelp {
        name: "n",
        values: "NUMBER",
        meaning: "The replication factor, from 1 to 15. The default is the cluster's `n`.",
    },
    OptionHelp {
        name: "ttl",
        values: "DURATION|off",
        meaning: "The time after which a value expires. By default values do not expire.",
    },
];

pub(super) const ZONE: &[OptionHelp] = &[OptionHelp {
    name: "zone",
    values: "ZONE",
    meaning: "The new node's zone. Give one if the cluster has zones.",
}];

pub(super) const DISK: &[OptionHelp] = &[OptionHelp {
    name: "disk",
    values: "kept|lost",
    meaning: "With `lost`, the node will restart with an empty disk. The default is `kept`.",
}];

pub(super) const SESSION: &[OptionHelp] = &[OptionHelp {
    name: "guarantee",
    values: "none|causal|read-your-writes|monotonic-reads|monotonic-writes|writes-follow-reads",
    meaning: "A comma-separated list of session guarantees. `causal` includes the other four guarantees. The \
              default is `none`.",
}];

pub(super) const CONTEXT: &[OptionHelp] = &[OptionHelp {
    name: "context",
    values: "last|none",
    meaning: "With `last`, the default, the put replaces the versions that the client last read or wrote. \
              With `none`, the put carries no causal context, so it replaces no values.",
}];

pub(super) const FIELD: &[OptionHelp] = &[OptionHelp {
    name: "field",
    values: "NAME",
    meaning: "Changes only this field of a hash. Needs a bucket with `kind=typed`.",
}];

pub(super) const BY: &[OptionHelp] = &[OptionHelp {
    name: "by",
    values: "NUMBER",
    meaning: "The amount, which may be negative. The default is 1.",
}];

pub(super) const TTL: &[OptionHelp] = &[OptionHelp {
    name: "ttl",
    values: "DURATION",
    meaning: "The value's time to live. The default is the bucket's `ttl`.",
}];

pub(super) const LIMIT: &[OptionHelp] =
    &[OptionHelp { name: "limit", values: "DURATION", meaning: "How long to wait. The default is 2m." }];

pub(super) const SHOW: &[OptionHelp] = &[OptionHelp {
    name: "show",
    values: "data|anti-entropy|gossip|cluster|all",
    meaning: "The kinds of message to show, separated by commas. The default is `data`: requests, \
              replication, read repair and hints. `cluster` covers ring changes and clock comparisons.",
}];

pub(super) const LAST: &[OptionHelp] = &[OptionHelp {
    name: "last",
    values: "NUMBER",
    meaning: "Shows only this many of the most recent messages. The default is 40.",
}];

pub(super) const SVG: &[OptionHelp] = &[OptionHelp {
    name: "svg",
    values: "FILE",
    meaning: "Writes the diagram to a file, whose name must end in `.svg`.",
}];

pub(super) const NTH: &[OptionHelp] = &[OptionHelp {
    name: "nth",
    values: "NUMBER",
    meaning: "Selects among several messages that match and have not arrived. With 1, the oldest is selected.",
}];

pub(super) const EXPORT: &[OptionHelp] = &[
    OptionHelp {
        name: "jsonl",
        values: "FILE",
        meaning: "Writes the history to a file for `chinwag experiment check`. The name must end in `.jsonl`.",
    },
    OptionHelp {
        name: "model",
        values: "siblings|register|counter|set",
        meaning: "The keys to write to the file. A file has one data model, so this option is required if the \
                  clients have used several. The keys of an `lww` bucket have the model `register`.",
    },
];

pub(super) const FILTER: &[OptionHelp] = &[
    OptionHelp {
        name: "client",
        values: "NAME",
        meaning: "Considers only the last result of this client, or only the anomalies that its gets show.",
    },
    OptionHelp {
        name: "key",
        values: "KEY",
        meaning: "Considers only the last result for this key, or only the anomalies that gets of it show.",
    },
];

pub(super) const COMMANDS: &[OptionHelp] = &[OptionHelp {
    name: "commands",
    values: "COUNT",
    meaning: "How often a solution may use the listed commands, in total. By default, there is no limit.",
}];
