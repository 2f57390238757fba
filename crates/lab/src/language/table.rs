//! The table of all commands, with their documentation.

use super::options::{
    BUCKET, BY, CLUSTER, CONTEXT, DISK, FIELD, KIND, LAST, LIMIT, OptionHelp, REQUEST_OPTIONS, SESSION, SHOW,
    SVG, TTL, ZONE,
};

/// The documentation of one command.
pub(super) struct CommandHelp {
    pub(super) name: &'static str,
    /// The positional arguments. Completion derives its candidates from the placeholders.
    pub(super) usage: &'static str,
    pub(super) summary: &'static str,
    pub(super) details: &'static str,
    pub(super) option_sets: &'static [&'static [OptionHelp]],
    /// Lines that work after the help's introductory example.
    pub(super) example: &'static str,
}

impl CommandHelp {
    pub(super) fn follows_client(&self) -> bool {
        self.usage.starts_with("CLIENT")
    }

    pub(super) fn options(&self) -> impl Iterator<Item = &'static OptionHelp> {
        self.option_sets.iter().copied().flatten()
    }

    pub(super) fn option(&self, name: &str) -> Option<&'static OptionHelp> {
        self.options().find(|option| option.name == name)
    }
}

pub(super) fn commands() -> impl Iterator<Item = &'static CommandHelp> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

pub(super) fn find(name: &str) -> Option<&'static CommandHelp> {
    commands().find(|command| command.name == name)
}

pub(super) fn condition_names() -> impl Iterator<Item = &'static str> {
    CONDITIONS.iter().filter_map(|(usage, _)| usage.split(' ').next())
}

/// The commands, under the headings of the help.
pub(super) const GROUPS: &[(&str, &[CommandHelp])] = &[
    ("Nodes", NODES),
    ("Network", NETWORK),
    ("Clients", CLIENTS),
    ("Time", TIME),
    ("Inspection", INSPECTION),
    ("Checks and help", CHECKS_AND_HELP),
    ("At the prompt", AT_THE_PROMPT),
];

const NODES: &[CommandHelp] = &[
    CommandHelp {
        name: "cluster",
        usage: "cluster NODE...",
        summary: "Start a new cluster",
        details: "Waits until the nodes know each other, and then sets the time to zero. An earlier \
                  cluster and its clients are discarded. Request options become the defaults of all \
                  clients.",
        option_sets: &[KIND, CLUSTER, REQUEST_OPTIONS],
        example: "cluster a b c n=3 consistency=one",
    },
    CommandHelp {
        name: "kill",
        usage: "kill NODE...",
        summary: "Crash nodes",
        details: "A killed node remains a member of the ring. Its peers are not told, and need several \
                  seconds to detect the failure.",
        option_sets: &[DISK],
        example: "kill c disk=lost",
    },
    CommandHelp {
        name: "restart",
        usage: "restart NODE...",
        summary: "Start killed nodes again",
        details: "A running node is killed first. Waits up to 5s until the node has met the peers that \
                  it can reach.",
        option_sets: &[],
        example: "kill c\nrestart c",
    },
    CommandHelp {
        name: "pause",
        usage: "pause NODE DURATION",
        summary: "Suspend a node for a while",
        details: "The node handles no messages and no timers, as in a long garbage collection pause. The \
                  command itself takes no time.",
        option_sets: &[],
        example: "pause b 3s\nrun 5s",
    },
    CommandHelp {
        name: "skew",
        usage: "skew NODE OFFSET",
        summary: "Set a node's clock ahead or behind",
        details: "The offset is relative to the true time, and survives restarts. An offset of 0s \
                  corrects the clock.",
        option_sets: &[],
        example: "skew c -30s",
    },
    CommandHelp {
        name: "join",
        usage: "join NODE",
        summary: "Add a node to the ring",
        details: "Unless the node is running, starts it with an empty disk and with links to all nodes, \
                  even during a network partition. The name of a killed or removed node can be used \
                  again. Waits up to 30s for the rebalance. If a member is down or a link is cut, the \
                  command reports that reason, and the join continues in the background.",
        option_sets: &[ZONE],
        example: "join d",
    },
    CommandHelp {
        name: "start",
        usage: "start NODE",
        summary: "Start a node outside the ring",
        details: "A new node takes part in gossip, but owns no keys until `join`. A killed node is \
                  restarted.",
        option_sets: &[ZONE],
        example: "start d\njoin d",
    },
    CommandHelp {
        name: "decommission",
        usage: "decommission NODE",
        summary: "Let a node hand off its data and leave",
        details: "Waits up to 30s. The node stops once its data is on the other nodes. At least N nodes \
                  must remain, so a cluster with `n=all` needs `remove`.",
        option_sets: &[],
        example: "join d\ndecommission a",
    },
    CommandHelp {
        name: "remove",
        usage: "remove NODE",
        summary: "Kill a node for good",
        details: "The node loses its disk and its clients. The lab then acts as an operator: it recovers \
                  the cluster if a majority of the voters is lost, and removes the node from the ring. \
                  If the removal is not possible yet, `settle` and `join` try again.",
        option_sets: &[],
        example: "remove c",
    },
    CommandHelp {
        name: "repair",
        usage: "repair NODE [NODE]",
        summary: "Run anti-entropy now",
        details: "The first node compares its Merkle trees with the second node, or with all peers, and \
                  both sides exchange the keys that differ. This includes recent writes, and works with \
                  `anti-entropy=off`.",
        option_sets: &[],
        example: "repair a c",
    },
    CommandHelp {
        name: "bucket",
        usage: "bucket NAME",
        summary: "Create another bucket",
        details: "All commands write the bucket's keys as `NAME/KEY`.",
        option_sets: &[KIND, BUCKET],
        example: "bucket locks kind=register\nx put locks/door open",
    },
];

const NETWORK: &[CommandHelp] = &[
    CommandHelp {
        name: "cut",
        usage: "cut LINK",
        summary: "Drop all packets on a link",
        details: "Either end may be a client. Nodes use QUIC, which needs acknowledgments, so a cut in \
                  one direction soon stops requests in both. QUIC also resends packets, so a cut of less \
                  than about a second may only delay a message.",
        option_sets: &[],
        example: "cut a b\ncut a -> c",
    },
    CommandHelp {
        name: "restore",
        usage: "restore LINK",
        summary: "Restore a link that was cut",
        details: "If one end is a client, the client gains a link to that node.",
        option_sets: &[],
        example: "cut x a\nrestore x b",
    },
    CommandHelp {
        name: "partition",
        usage: "partition NODE... | NODE...",
        summary: "Split the network into groups",
        details: "Cuts the links between the groups, and restores the links within each group. There may \
                  be more than two groups. Clients and unlisted nodes keep their links.",
        option_sets: &[],
        example: "partition a b | c",
    },
    CommandHelp {
        name: "heal",
        usage: "heal",
        summary: "Restore all links between nodes",
        details: "Latency, loss and held links stay as they are. The nodes need time to reconnect, so \
                  `settle` or `run` usually follows.",
        option_sets: &[],
        example: "heal\nsettle",
    },
    CommandHelp {
        name: "hold",
        usage: "hold [LINK]",
        summary: "Delay messages until `release`",
        details: "Applies to all links if none is given. The failure detector's pings still pass, so the \
                  nodes consider each other alive. A request that waits for a held message can time out.",
        option_sets: &[],
        example: "hold a -> c\nx put cart tea\nstore c",
    },
    CommandHelp {
        name: "release",
        usage: "release [LINK]",
        summary: "Let held messages through",
        details: "Applies to all links if none is given. The messages arrive as soon as time passes.",
        option_sets: &[],
        example: "hold a -> c\nx put cart tea\nrelease\nstep",
    },
    CommandHelp {
        name: "latency",
        usage: "latency [LINK] DURATION",
        summary: "Set the one-way delay",
        details: "Applies to all links between nodes if none is given. The minimum is 1ms.",
        option_sets: &[],
        example: "latency a c 80ms",
    },
    CommandHelp {
        name: "loss",
        usage: "loss [LINK] PERCENT",
        summary: "Drop packets at random",
        details: "Applies to all links between nodes if none is given. QUIC resends lost packets, except \
                  those of gossip.",
        option_sets: &[],
        example: "loss a -> b 20%",
    },
];

const CLIENTS: &[CommandHelp] = &[
    CommandHelp {
        name: "client",
        usage: "client NAME at NODE...",
        summary: "Create a client",
        details: "The client has a link to each listed node. It sends a request to the first of these \
                  nodes that is running, which coordinates the request. The client remembers the causal \
                  context of each key that it has read or written.",
        option_sets: &[SESSION, REQUEST_OPTIONS],
        example: "client y at b c session=causal r=1",
    },
    CommandHelp {
        name: "get",
        usage: "CLIENT get KEY",
        summary: "Read a key",
        details: "Prints the value, or all siblings in alphabetical order. A set is printed as `{a,b}`, \
                  and a hash as `{a:1,b:2}`.",
        option_sets: &[REQUEST_OPTIONS],
        example: "x get cart r=all",
    },
    CommandHelp {
        name: "put",
        usage: "CLIENT put KEY VALUE",
        summary: "Write a key",
        details: "In a bucket of siblings, the value replaces the versions that this client last read or \
                  wrote, and any other version becomes a sibling. Time stops at the response, so \
                  replicas beyond W may not have the value yet.",
        option_sets: &[CONTEXT, TTL, FIELD, REQUEST_OPTIONS],
        example: "x put cart \"green tea\" w=1",
    },
    CommandHelp {
        name: "delete",
        usage: "CLIENT delete KEY",
        summary: "Delete a key",
        details: "In a bucket of siblings, deletes the versions that this client last read or wrote.",
        option_sets: &[FIELD, REQUEST_OPTIONS],
        example: "x get cart\nx delete cart",
    },
    CommandHelp {
        name: "increment",
        usage: "CLIENT increment KEY",
        summary: "Add to a counter",
        details: "Needs a typed bucket. Prints the new value as the coordinator knows it.",
        option_sets: &[BY, FIELD, REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx increment shop/visits by=2",
    },
    CommandHelp {
        name: "add",
        usage: "CLIENT add KEY MEMBER...",
        summary: "Add members to a set",
        details: "Needs a typed bucket. An add wins over a concurrent `discard`.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green loose",
    },
    CommandHelp {
        name: "discard",
        usage: "CLIENT discard KEY MEMBER...",
        summary: "Remove members from a set",
        details: "Needs a typed bucket. Cancels only the adds that the coordinator has seen.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green\nx discard shop/tags green",
    },
    CommandHelp {
        name: "expire",
        usage: "CLIENT expire KEY DURATION|off",
        summary: "Change a key's time to live",
        details: "Needs a typed bucket. The key may have any type. `off` removes the expiry.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green\nx expire shop/tags 5s",
    },
    CommandHelp {
        name: "cas",
        usage: "CLIENT cas KEY OLD NEW",
        summary: "Compare and set a register",
        details: "Writes NEW only if the value is OLD. Write `-` for OLD if the register must have no \
                  value. A register always uses a majority of its replicas, whatever the consistency \
                  level is.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket locks kind=register\nx cas locks/door - mine",
    },
    CommandHelp {
        name: "list",
        usage: "CLIENT list [PREFIX]",
        summary: "List keys",
        details: "Prints the keys that have a value, in order.",
        option_sets: &[REQUEST_OPTIONS],
        example: "x list ca",
    },
    CommandHelp {
        name: "move",
        usage: "CLIENT move NODE...",
        summary: "Replace a client's links",
        details: "The client keeps its causal contexts and its session.",
        option_sets: &[],
        example: "x move c",
    },
    CommandHelp {
        name: "set",
        usage: "CLIENT set",
        summary: "Change a client's request options",
        details: "Options that are not given stay as they are.",
        option_sets: &[REQUEST_OPTIONS],
        example: "x set r=1 w=all",
    },
];

const TIME: &[CommandHelp] = &[
    CommandHelp {
        name: "run",
        usage: "run DURATION",
        summary: "Let time pass",
        details: "The nodes gossip, deliver hints and run anti-entropy meanwhile.",
        option_sets: &[],
        example: "run 10s",
    },
    CommandHelp {
        name: "settle",
        usage: "settle",
        summary: "Run until connected nodes agree",
        details: "Waits until the replicas in each connected component of the network have the same \
                  values, and deliverable hints are delivered. Where all links of a component work, it \
                  also waits for failure detection and ring changes. It heals nothing, and a held link \
                  counts as cut. At the limit, it reports what still differs.",
        option_sets: &[LIMIT],
        example: "settle",
    },
    CommandHelp {
        name: "step",
        usage: "step [COUNT]",
        summary: "Run until the next message arrives",
        details: "Describes the message, and any others that arrive in the same millisecond. Gives up \
                  after 10s without a message. To step through a request, end the request with `&`.",
        option_sets: &[SHOW],
        example: "x put cart tea &\nstep 3",
    },
    CommandHelp {
        name: "wait",
        usage: "wait",
        summary: "Run until background requests end",
        details: "A request that ends with `&` runs in the background. Its result is printed by the \
                  command during which it ends. Each client runs one request at a time.",
        option_sets: &[],
        example: "x put cart tea &\nwait",
    },
    CommandHelp {
        name: "time",
        usage: "time",
        summary: "Print the simulated time",
        details: "The time is zero when the cluster has formed.",
        option_sets: &[],
        example: "time",
    },
];

const INSPECTION: &[CommandHelp] = &[
    CommandHelp {
        name: "store",
        usage: "store [NODE...]",
        summary: "Print nodes' keys and values",
        details: "The keys are sorted. Hints and deleted keys are left out. For a killed node, prints \
                  the contents of its disk.",
        option_sets: &[],
        example: "store c",
    },
    CommandHelp {
        name: "versions",
        usage: "versions KEY",
        summary: "Print a key's versions on each node",
        details: "A version such as `a:2` is the second write that node a coordinated in the key's \
                  partition. The version vector, such as `a:2 c:1`, covers the writes that the replica \
                  has seen; `a:{2,4-5}` is an entry with gaps. After a restart or a handoff, node a \
                  counts from 1 again as `a#2`.",
        option_sets: &[],
        example: "versions cart",
    },
    CommandHelp {
        name: "locate",
        usage: "locate KEY",
        summary: "Print a key's preference list",
        details: "Prints the partition, the primaries and the fallbacks.",
        option_sets: &[],
        example: "locate cart",
    },
    CommandHelp {
        name: "ring",
        usage: "ring",
        summary: "Print the primaries of all partitions",
        details: "Uses the newest configuration that a running node knows.",
        option_sets: &[],
        example: "ring",
    },
    CommandHelp {
        name: "members",
        usage: "members [NODE...]",
        summary: "Print each node's membership view",
        details: "Each row shows whether one node considers the others alive, suspect or down.",
        option_sets: &[],
        example: "members",
    },
    CommandHelp {
        name: "hints",
        usage: "hints [NODE...]",
        summary: "Print undelivered hints",
        details: "A hint is a write that a node stores for an unreachable primary.",
        option_sets: &[],
        example: "hints",
    },
    CommandHelp {
        name: "merkle",
        usage: "merkle [NODE...]",
        summary: "Compare Merkle trees",
        details: "Each partition has a tree. Prints the root hash of each tree that has keys, and below \
                  it the hash of each key. A dash means that the node does not replicate the partition.",
        option_sets: &[],
        example: "merkle a c",
    },
    CommandHelp {
        name: "status",
        usage: "status",
        summary: "Print nodes, clients and faults",
        details: "Lists the state of each node, the links of each client, and each link that has a \
                  fault.",
        option_sets: &[],
        example: "status",
    },
    CommandHelp {
        name: "messages",
        usage: "messages",
        summary: "List the messages since `mark`",
        details: "Times are in milliseconds since the mark.",
        option_sets: &[SHOW, LAST],
        example: "messages show=all last=5",
    },
    CommandHelp {
        name: "diagram",
        usage: "diagram",
        summary: "Draw a space-time diagram",
        details: "Draws the messages since `mark`, in the order of their arrival. Times are in \
                  milliseconds since the mark. An arrow ends in `x` if the message was lost, and in `?` \
                  if it has not arrived yet.",
        option_sets: &[SHOW, LAST, SVG],
        example: "mark\nx get cart\ndiagram",
    },
    CommandHelp {
        name: "mark",
        usage: "mark",
        summary: "Begin a new diagram here",
        details: "`messages` and `diagram` leave out the messages that were sent before the latest mark.",
        option_sets: &[],
        example: "mark",
    },
];

const CHECKS_AND_HELP: &[CommandHelp] = &[
    CommandHelp {
        name: "expect",
        usage: "expect CONDITION",
        summary: "Check a result or the state",
        details: "Prints nothing if the condition holds. Otherwise a script prints the line and what was \
                  found, continues, and exits with 1. The last result is that of the latest request, \
                  `settle`, `repair`, `bucket` or ring change, or of any later command that failed.",
        option_sets: &[],
        example: "x get cart\nexpect value milk",
    },
    CommandHelp {
        name: "help",
        usage: "help [TOPIC]",
        summary: "Explain a command or a topic",
        details: "The topics are the commands, `syntax`, `terms` and `errors`.",
        option_sets: &[],
        example: "help put",
    },
];

const AT_THE_PROMPT: &[CommandHelp] = &[
    CommandHelp {
        name: "lesson",
        usage: "lesson [LESSON]",
        summary: "List the lessons, or take one",
        details: "Give the lesson's number or name. The lesson's cluster replaces yours, and remains \
                  afterwards for your own experiments.",
        option_sets: &[],
        example: "lesson 1",
    },
    CommandHelp {
        name: "save",
        usage: "save FILE",
        summary: "Save your commands as a script",
        details: "Writes the commands since the latest `cluster` to a new file.",
        option_sets: &[],
        example: "save stale.lab",
    },
    CommandHelp {
        name: "quit",
        usage: "quit",
        summary: "Leave the lab",
        details: "Ctrl-D also leaves.",
        option_sets: &[],
        example: "quit",
    },
];

/// The conditions of `expect`, each with its usage and its meaning.
pub(super) const CONDITIONS: &[(&str, &str)] = &[
    ("value VALUE", "The last result is exactly this value."),
    ("siblings VALUE...", "The last result is exactly these values, in any order."),
    ("one-of VALUE...", "The last result is a single value, which is one of these."),
    ("missing", "The last result is a key without a value."),
    ("ok", "The last result is not an error."),
    ("error [CODE]", "The last result is an error, with this code if one is given. See `help errors`."),
    ("same [KEY]", "All running primaries have the same values, for this key or for every key."),
    ("different [KEY]", "The running primaries differ, for this key or for some key."),
    (
        "stored NODE KEY [VALUE...]",
        "The node's store has exactly these values for the key, or no value if none is given.",
    ),
    ("hints NODE COUNT", "The node stores this many hints."),
    ("tombstones NODE COUNT", "The node stores this many deleted keys."),
    ("member NODE NODE STATE", "The first node considers the second `alive`, `suspect`, `down` or `left`."),
    ("output TEXT", "The output of the last command, other than `expect`, contains this text."),
];
