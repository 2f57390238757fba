//! The table of all commands, with their documentation.

use super::options::{
    BUCKET, BY, CLUSTER, COMMANDS, CONTEXT, DISK, EXPORT, FIELD, FILTER, KIND, LAST, LIMIT, NTH, OptionHelp,
    REQUEST_OPTIONS, SESSION, SHOW, SVG, TTL, ZONE,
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

/// The commands that work on the live cluster of `chinwag dev`, whose clients are applications.
const DEV_COMMANDS: [&str; 17] = [
    "kill",
    "restart",
    "bucket",
    "partition",
    "heal",
    "cut",
    "restore",
    "latency",
    "loss",
    "settle",
    "status",
    "store",
    "versions",
    "members",
    "hints",
    "help",
    "quit",
];

/// The set of commands that a parser accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Dialect {
    #[default]
    Lab,
    Dev,
    /// The commands for a simulated cluster whose clients are an application.
    Application,
}

impl Dialect {
    pub(super) fn has(self, command: &CommandHelp) -> bool {
        match self {
            Self::Lab => true,
            Self::Dev => DEV_COMMANDS.contains(&command.name),
            Self::Application => match command.name {
                "help" | "settle" => true,
                "cluster" | "diagram" | "history" => false,
                name => [NODES, NETWORK, INSPECTION].into_iter().flatten().any(|it| it.name == name),
            },
        }
    }

    pub(super) fn commands(self) -> impl Iterator<Item = &'static CommandHelp> {
        commands().filter(move |command| self.has(command))
    }
}

/// Returns true for the commands that change the cluster or a challenge, which a challenge must allow by name.
pub(super) fn needs_permission(command: &CommandHelp) -> bool {
    let mut restricted = [NODES, NETWORK, CLIENTS, CHALLENGES].into_iter().flatten();
    !["cluster", "judge"].contains(&command.name) && restricted.any(|it| it.name == command.name)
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
    ("Challenges", CHALLENGES),
    ("At the prompt", AT_THE_PROMPT),
];

const NODES: &[CommandHelp] = &[
    CommandHelp {
        name: "cluster",
        usage: "cluster NODE...",
        summary: "Start a new cluster",
        details: "Waits until the nodes have discovered each other, and then sets the simulated time to \
                  zero. Any earlier cluster and its clients are discarded. Request options given here, such \
                  as `consistency`, become the defaults for all clients.",
        option_sets: &[KIND, CLUSTER, REQUEST_OPTIONS],
        example: "cluster a b c n=3 consistency=one",
    },
    CommandHelp {
        name: "kill",
        usage: "kill NODE...",
        summary: "Crash nodes",
        details: "A killed node remains a member of the ring. The other nodes are not notified, so they need \
                  several seconds to detect the failure.",
        option_sets: &[DISK],
        example: "kill c disk=lost",
    },
    CommandHelp {
        name: "restart",
        usage: "restart NODE...",
        summary: "Start killed nodes again",
        details: "If a node is still running, it is killed first. The command waits up to 5s for the \
                  restarted node to make contact with every peer that it can reach.",
        option_sets: &[],
        example: "kill c\nrestart c",
    },
    CommandHelp {
        name: "pause",
        usage: "pause NODE DURATION",
        summary: "Suspend a node for a while",
        details: "During the pause, the node handles no messages and no timers, as in a long garbage \
                  collection pause. The command returns immediately, without advancing the simulated time.",
        option_sets: &[],
        example: "pause b 3s\nrun 5s",
    },
    CommandHelp {
        name: "slow",
        usage: "slow NODE FACTOR",
        summary: "Slow down a node's processing",
        details: "The node needs FACTOR times 4 microseconds for each request from a client or another node, \
                  and serves one request at a time. With a factor of 25000, a request takes 100ms. Gossip \
                  keeps its speed, so the node is still considered alive. The factor is at most 1000000, and \
                  survives restarts. A factor of 1 restores the normal speed, at which requests take no time.",
        option_sets: &[],
        example: "slow c 25000\nx get cart r=all\nslow c 1",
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
        details: "If the node is not running yet, the command starts it with an empty disk. The new node can \
                  reach all other nodes, even during a network partition. You can reuse the name of a killed \
                  or removed node. The command waits up to 30s for the rebalance to finish. If the rebalance \
                  cannot finish because a member is down or a link is cut, the command reports the reason, \
                  and the join continues in the background.",
        option_sets: &[ZONE],
        example: "join d",
    },
    CommandHelp {
        name: "start",
        usage: "start NODE",
        summary: "Start a node outside the ring",
        details: "A new node takes part in gossip, but stores no keys until you add it to the ring with \
                  `join`. If you name a killed node, that node is restarted.",
        option_sets: &[ZONE],
        example: "start d\njoin d",
    },
    CommandHelp {
        name: "decommission",
        usage: "decommission NODE",
        summary: "Let a node hand off its data and leave",
        details: "The node stops once its data has been copied to the other nodes. The command waits up to \
                  30s for the copy to finish. At least N nodes must remain in the ring. With `n=all`, no \
                  other node can take over the data, so use `remove` instead.",
        option_sets: &[],
        example: "join d\ndecommission a",
    },
    CommandHelp {
        name: "remove",
        usage: "remove NODE",
        summary: "Kill a node permanently",
        details: "The node's disk is erased, and clients lose their links to the node. The lab then removes \
                  the node from the ring, as an operator would. A few nodes, the voters, must approve this \
                  change by majority. If half or more of the voters are permanently lost, the lab first \
                  recovers the cluster. If the removal is not possible yet, the next `settle` or `join` \
                  retries it.",
        option_sets: &[],
        example: "remove c",
    },
    CommandHelp {
        name: "repair",
        usage: "repair NODE [NODE]",
        summary: "Run anti-entropy now",
        details: "The first node compares its Merkle trees with those of the second node, and the two nodes \
                  exchange the keys that differ. If you name only one node, it repairs with all of its \
                  peers. The repair includes recent writes, and works even with `anti-entropy=off`.",
        option_sets: &[],
        example: "repair a c",
    },
    CommandHelp {
        name: "bucket",
        usage: "bucket NAME",
        summary: "Create another bucket",
        details: "In other commands, refer to a key in this bucket as `NAME/KEY`.",
        option_sets: &[KIND, BUCKET],
        example: "bucket locks kind=register\nx put locks/door open",
    },
];

const NETWORK: &[CommandHelp] = &[
    CommandHelp {
        name: "cut",
        usage: "cut LINK",
        summary: "Drop all packets on a link",
        details: "Either end of the link may be a client. Nodes communicate over QUIC, which needs \
                  acknowledgments from the receiver, so cutting one direction soon stops requests in both \
                  directions. QUIC also resends lost packets, so a cut that lasts less than about a second \
                  may delay a message instead of losing it.",
        option_sets: &[],
        example: "cut a b\ncut a -> c",
    },
    CommandHelp {
        name: "restore",
        usage: "restore LINK",
        summary: "Restore a link that was cut",
        details: "If one end is a client, the client gets a link to the node, even if it had no such link \
                  before.",
        option_sets: &[],
        example: "cut x a\nrestore x b",
    },
    CommandHelp {
        name: "partition",
        usage: "partition NODE... | NODE...",
        summary: "Split the network into groups",
        details: "Cuts the links between the groups, and restores the links within each group. There may be \
                  more than two groups. The links of clients and of unlisted nodes do not change.",
        option_sets: &[],
        example: "partition a b | c",
    },
    CommandHelp {
        name: "heal",
        usage: "heal",
        summary: "Restore all links between nodes",
        details: "Does not undo `latency`, `loss` or `hold`. The nodes need time to reconnect, so you \
                  usually run `settle` or `run` next.",
        option_sets: &[],
        example: "heal\nsettle",
    },
    CommandHelp {
        name: "hold",
        usage: "hold [LINK [TEXT]]",
        summary: "Delay messages until `release`",
        details: "Applies to all links if none is given. With TEXT, the command holds only one message, which \
                  it selects as `drop` does. The failure detector's pings are not held, so the nodes still \
                  consider each other alive. A request that waits for a held message can time out.",
        option_sets: &[NTH],
        example: "hold a -> c write\nx put cart tea\nstore c",
    },
    CommandHelp {
        name: "release",
        usage: "release [LINK]",
        summary: "Let held messages through",
        details: "Applies to all links if none is given, and includes single messages. The messages arrive as \
                  soon as a later command, such as `step`, advances the simulated time.",
        option_sets: &[],
        example: "hold a -> c\nx put cart tea\nrelease\nstep",
    },
    CommandHelp {
        name: "drop",
        usage: "drop NODE -> NODE [TEXT]",
        summary: "Discard one message",
        details: "Selects the oldest data message on the link that has not arrived and contains TEXT, as \
                  `messages` prints it. If there is none, the command applies to the next such message that \
                  is sent. The sender is not notified, and QUIC does not resend the message.",
        option_sets: &[NTH],
        example: "drop a -> c write cart = tea\nx put cart tea\nstore c",
    },
    CommandHelp {
        name: "deliver",
        usage: "deliver NODE -> NODE [TEXT]",
        summary: "Let one held message through",
        details: "Selects the oldest data message on the link that has not arrived and contains TEXT, and runs \
                  until that message arrives, but for at most 10s. The other held messages stay held, so you \
                  can deliver messages in any order.",
        option_sets: &[NTH],
        example: "hold a -> c\nx put cart tea\ndeliver a -> c tea",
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
        details: "Applies to all links between nodes if none is given. QUIC resends the lost packets, but \
                  lost gossip messages are not resent.",
        option_sets: &[],
        example: "loss a -> b 20%",
    },
];

const CLIENTS: &[CommandHelp] = &[
    CommandHelp {
        name: "client",
        usage: "client NAME at NODE...",
        summary: "Create a client",
        details: "The client has a link to each listed node. It sends each request to the first running node \
                  in the list, and that node coordinates the request. For each key, the client remembers \
                  which versions it has read or written (the causal context).",
        option_sets: &[SESSION, REQUEST_OPTIONS],
        example: "client y at b c guarantee=causal r=1",
    },
    CommandHelp {
        name: "get",
        usage: "CLIENT get KEY",
        summary: "Read a key",
        details: "Prints the value. If the key has several concurrent values (siblings), prints them all in \
                  alphabetical order. A set is printed as `{a,b}`, and a hash as `{a:1,b:2}`. If the read is \
                  stale, two further lines name the write that it missed and the cause.",
        option_sets: &[REQUEST_OPTIONS],
        example: "x get cart r=all",
    },
    CommandHelp {
        name: "put",
        usage: "CLIENT put KEY VALUE",
        summary: "Write a key",
        details: "With `kind=siblings`, the new value replaces the versions that this client last read or \
                  wrote. Any other version is kept beside the new value, as a sibling. Simulated time stops \
                  when the client receives the response. At that point W replicas have the value, but the \
                  other replicas may not have received it yet.",
        option_sets: &[CONTEXT, TTL, FIELD, REQUEST_OPTIONS],
        example: "x put cart \"green tea\" w=1",
    },
    CommandHelp {
        name: "delete",
        usage: "CLIENT delete KEY",
        summary: "Delete a key",
        details: "With `kind=siblings`, the command deletes only the versions that this client last read or \
                  wrote.",
        option_sets: &[FIELD, REQUEST_OPTIONS],
        example: "x get cart\nx delete cart",
    },
    CommandHelp {
        name: "increment",
        usage: "CLIENT increment KEY",
        summary: "Add to a counter",
        details: "Needs a bucket with `kind=typed`. Prints the counter's new value. This value may lack \
                  increments that have not reached the coordinator yet.",
        option_sets: &[BY, FIELD, REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx increment shop/visits by=2",
    },
    CommandHelp {
        name: "add",
        usage: "CLIENT add KEY MEMBER...",
        summary: "Add members to a set",
        details: "Needs a bucket with `kind=typed`. If one client adds a member while another client \
                  discards it, the member stays in the set.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green loose",
    },
    CommandHelp {
        name: "discard",
        usage: "CLIENT discard KEY MEMBER...",
        summary: "Remove members from a set",
        details: "Needs a bucket with `kind=typed`. The command undoes only the `add` operations that the \
                  coordinator has seen. A member that is added concurrently stays in the set.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green\nx discard shop/tags green",
    },
    CommandHelp {
        name: "expire",
        usage: "CLIENT expire KEY DURATION|off",
        summary: "Change a key's time to live",
        details: "Needs a bucket with `kind=typed`. The key may hold a string, a counter, a set or a hash. \
                  `off` removes the expiry.",
        option_sets: &[REQUEST_OPTIONS],
        example: "bucket shop kind=typed\nx add shop/tags green\nx expire shop/tags 5s",
    },
    CommandHelp {
        name: "cas",
        usage: "CLIENT cas KEY OLD NEW",
        summary: "Compare and set a register",
        details: "A register is a key in a bucket with `kind=register`. The command writes NEW only if the \
                  current value is OLD. To require that the register has no value, give `-` as OLD. A \
                  request to a register always needs a majority of the replicas, regardless of the \
                  consistency level.",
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
        details: "Connects the client to the listed nodes instead of its current nodes. The client keeps its \
                  causal contexts and its session.",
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
        details: "During this time, the nodes gossip, deliver hints and run anti-entropy.",
        option_sets: &[],
        example: "run 10s",
    },
    CommandHelp {
        name: "settle",
        usage: "settle",
        summary: "Run until connected nodes agree",
        details: "Lets time pass until the replicas have the same values and all deliverable hints are \
                  delivered. If the network is split, the replicas need to agree only within each group of \
                  connected nodes. Nodes count as connected even if they reach each other only through other \
                  nodes. If all links within a group work, the command also waits for ring changes and, \
                  except in `chinwag dev`, for failure detection. The command does not restore any \
                  links, and treats a link under `hold` as cut. If the time limit expires, the command reports \
                  what still differs.",
        option_sets: &[LIMIT],
        example: "settle",
    },
    CommandHelp {
        name: "step",
        usage: "step [COUNT]",
        summary: "Run until the next message arrives",
        details: "Prints that message, and any other messages that arrive in the same millisecond. The \
                  command stops waiting if no message arrives within 10s. To step through a request, first \
                  start the request in the background by ending its line with `&`.",
        option_sets: &[SHOW],
        example: "x put cart tea &\nstep 3",
    },
    CommandHelp {
        name: "wait",
        usage: "wait",
        summary: "Run until background requests end",
        details: "A request runs in the background if its line ends with `&`. The lab prints the result as \
                  soon as the request completes, even if another command is running. Each client runs one \
                  request at a time.",
        option_sets: &[],
        example: "x put cart tea &\nwait",
    },
    CommandHelp {
        name: "time",
        usage: "time",
        summary: "Print the simulated time",
        details: "The time is measured from the moment at which the cluster finished forming.",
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
        details: "The version `a:2` is the second write that node a coordinated in the key's partition. A \
                  version vector, such as `a:2 c:1`, lists the writes that the replica has seen. An entry \
                  can have gaps: `a:{2,4-5}` means writes 2, 4 and 5 of node a. After it restarts or hands \
                  off a partition, node a numbers its writes from 1 again, under the new name `a#2`.",
        option_sets: &[],
        example: "versions cart",
    },
    CommandHelp {
        name: "locate",
        usage: "locate KEY",
        summary: "Print a key's preference list",
        details: "Prints the key's partition, its N replicas (the primaries), and the nodes that can replace \
                  an unreachable primary (the fallbacks).",
        option_sets: &[],
        example: "locate cart",
    },
    CommandHelp {
        name: "ring",
        usage: "ring",
        summary: "Print the replicas of all partitions",
        details: "If the running nodes know different versions of the ring, the command prints the newest \
                  version.",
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
        details: "A hint is a write that one node stores for later delivery to an unreachable replica.",
        option_sets: &[],
        example: "hints",
    },
    CommandHelp {
        name: "merkle",
        usage: "merkle [NODE...]",
        summary: "Compare Merkle trees",
        details: "Each partition has its own Merkle tree. For each tree that is not empty, the command \
                  prints the root hash, followed by the hash of each key. A dash means that the node does \
                  not replicate the partition.",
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
        name: "history",
        usage: "history",
        summary: "List all requests, and check them",
        details: "Lists the clients' gets and writes, followed by the checker's verdict on each property of \
                  the history. The checker does not judge hashes, keys that expire, or typed keys that were \
                  used as several types or deleted as a whole. A `cas` counts as a write, or as a read if its \
                  comparison fails.",
        option_sets: &[EXPORT],
        example: "history",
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
                  milliseconds since the mark. An arrow ends in `x` if the message was lost or dropped, and \
                  in `?` if it has not arrived yet. Stale reads are marked.",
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
        details: "Prints nothing if the condition holds. Otherwise, the lab prints the failed line and what \
                  it found instead. A script continues after a failed check, but ends with exit code 1. \
                  Several conditions test the last result. This is normally the result of the most recent \
                  request, `settle`, `repair`, `bucket` or ring change. If any other command has failed \
                  since then, that command's error is the last result. The conditions from `stale` on \
                  apply to the whole history. If the checker cannot decide such a condition, both the \
                  condition and its negation fail.",
        option_sets: &[FILTER],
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

const CHALLENGES: &[CommandHelp] = &[
    CommandHelp {
        name: "goal",
        usage: "goal CONDITION",
        summary: "Add a goal to a challenge",
        details: "CONDITION is any condition of `expect`. A challenge is solved if all of its goals hold when \
                  `judge` runs.",
        option_sets: &[FILTER],
        example: "goal not linearizable\ngoal siblings eggs tea client=x key=cart",
    },
    CommandHelp {
        name: "allow",
        usage: "allow COMMAND...",
        summary: "End a challenge's set-up",
        details: "From here on, only the listed commands are accepted, and only the options that are listed \
                  with their `=`. The commands that let time pass, inspect the cluster or check it are \
                  always accepted. Each put to a key needs a new value. `cluster` leaves the challenge.",
        option_sets: &[COMMANDS],
        example: "goal stale\nallow put get move hold r= commands=5",
    },
    CommandHelp {
        name: "judge",
        usage: "judge",
        summary: "Check the goals of a challenge",
        details: "Prints the checker's verdict on each goal, and whether the challenge is solved. A write that \
                  is still running counts as one that may take effect at any time.",
        option_sets: &[],
        example: "goal stale\nallow put get\njudge",
    },
];

const AT_THE_PROMPT: &[CommandHelp] = &[
    CommandHelp {
        name: "lesson",
        usage: "lesson [LESSON]",
        summary: "List the lessons, or take one",
        details: "Give the lesson's number or name. The lesson replaces your cluster with its own cluster, \
                  which you can keep using after the lesson ends.",
        option_sets: &[],
        example: "lesson 1",
    },
    CommandHelp {
        name: "challenge",
        usage: "challenge [CHALLENGE]",
        summary: "List the challenges, or begin one",
        details: "Give the challenge's number or name. The challenge replaces your cluster with its own cluster.",
        option_sets: &[],
        example: "challenge 1",
    },
    CommandHelp {
        name: "save",
        usage: "save FILE",
        summary: "Save your commands as a script",
        details: "Creates a new file with the commands that you have entered since the most recent `cluster` \
                  command. The file includes a lesson's questions and your predictions.",
        option_sets: &[],
        example: "save stale.lab",
    },
    CommandHelp {
        name: "quit",
        usage: "quit",
        summary: "End the session",
        details: "You can also press Ctrl-D.",
        option_sets: &[],
        example: "quit",
    },
];

/// The conditions of `expect`, each with its usage and its meaning.
pub(super) const CONDITIONS: &[(&str, &str)] = &[
    ("value VALUE", "The last result is exactly this value."),
    ("siblings VALUE...", "The last result is exactly these values, in any order."),
    ("one-of VALUE...", "The last result is a single value, and that value is in this list."),
    ("missing", "The last result shows that the key has no value."),
    ("ok", "The last result is not an error."),
    ("error [CODE]", "The last result is an error. Its code must be CODE, if given. See `help errors`."),
    ("same [KEY]", "All running replicas agree on KEY. Without KEY, they must agree on every key."),
    ("different [KEY]", "The running replicas disagree on KEY. Without KEY, they must disagree on some key."),
    (
        "stored NODE KEY [VALUE...]",
        "The node stores exactly these values for the key. If you list no values, the node must have none.",
    ),
    ("hints NODE COUNT", "The node stores this many hints."),
    ("tombstones NODE COUNT", "The node stores tombstones for this many deleted keys."),
    (
        "member NODE NODE STATE",
        "The first node sees the second node in this state: `alive`, `suspect`, `down` or `left`.",
    ),
    (
        "output TEXT",
        "The output of the most recent command contains this text. `expect` commands are skipped.",
    ),
    ("stale", "Some get has missed a write that was acknowledged before the get began."),
    (
        "linearizable",
        "Each key has behaved like a single copy, on which each request took effect between its start and its end.",
    ),
    ("read-your-writes", "No client has missed one of its own earlier writes."),
    ("monotonic-reads", "No client has missed a write that it had read before."),
    ("monotonic-writes", "No client has read a write, and then missed an earlier write of the same writer."),
    ("writes-follow-reads", "No client has read a write, and then missed a write that the writer had read."),
    ("causal", "No client has missed a write in its causal past."),
    ("not PROPERTY", "PROPERTY, which is one of the conditions from `stale` to `causal`, does not hold."),
];
