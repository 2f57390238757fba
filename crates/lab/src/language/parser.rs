//! The parser. It remembers the names that earlier lines have introduced, so that a misspelled name is
//! reported before a script runs.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use chinwag_client::MaxStaleness;
use chinwag_client::admin::BucketSettings;
use chinwag_client::typed::{Expiry, TypedOp};
use chinwag_node::membership::{N_MAX, Name, Partitions, Preset, ReplicationFactor};
use chinwag_node::{BucketKind, ReadRepair, RepairConfig};

use super::arguments::{Arguments, Parsed, duration, either, from_str, invalid, lifetime, unless};
use super::command::{
    ClientCommand, ClusterSpec, Command, Direction, InspectCommand, KeyOperation, LinkChange, MessageAction,
    MessageFilter, MessageSelector, NetworkCommand, NodeSpec, OperatorCommand, ProcessCommand,
    RequestSettings, Statement, TimeCommand,
};
use super::permissions::Permissions;
use super::table::{self, CommandHelp, Dialect};
use super::{SyntaxError, help};
use crate::history::MODELS;
use crate::messages::MessageTopic;
use crate::text::join;

const LATENCY_DEFAULT: Duration = Duration::from_millis(10);
const ANTI_ENTROPY_DEFAULT: Duration = Duration::from_secs(1);
const ANTI_ENTROPY_MIN: Duration = Duration::from_millis(100);
const SETTLE_LIMIT_DEFAULT: Duration = Duration::from_mins(2);
const PARTITIONS_DEFAULT: u32 = 16;
const PARTITIONS_MAX: u32 = 1024;
const LAST_MESSAGES_DEFAULT: usize = 40;

/// Parses the lines of one script or prompt, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Parser {
    pub(super) dialect: Dialect,
    pub(super) nodes: BTreeSet<String>,
    pub(super) clients: BTreeSet<String>,
    /// The keys that were written, for completion.
    pub(super) keys: BTreeSet<String>,
    has_goal: bool,
    /// The allowed commands, once the set-up of a challenge has ended.
    permissions: Option<Permissions>,
}

impl Parser {
    /// Parses the arguments of a `cluster` command. Returns a parser that accepts only the commands of `dialect`.
    pub(crate) fn for_cluster(arguments: &str, dialect: Dialect) -> Parsed<(Self, ClusterSpec)> {
        let mut parser = Self::default();
        let Some(Statement::Cluster(spec)) = parser.parse(&format!("cluster {arguments}"))? else {
            unreachable!("the line is a `cluster` command")
        };
        if spec.requests != RequestSettings::default() {
            return Err(SyntaxError::new("the options of requests do not apply to an application")
                .or_hint("set the consistency level and the timeout in the application's client"));
        }
        Ok((Self { dialect, ..parser }, spec))
    }

    /// Parses a line with a parser from [`for_cluster`](Self::for_cluster). Continues with the command to execute, or
    /// breaks with the output of a line that needs no cluster, such as `help` or a comment.
    pub(crate) fn parse_command(&mut self, line: &str) -> Parsed<ControlFlow<String, Command>> {
        Ok(match self.parse(line)? {
            None => ControlFlow::Break(String::new()),
            Some(Statement::Help(text)) => ControlFlow::Break(format!("{}\n", text.trim_end())),
            Some(Statement::Command(command)) => ControlFlow::Continue(command),
            Some(Statement::Cluster(_) | Statement::Expect(_) | Statement::Allow) => {
                unreachable!("only the lab's own dialect has these statements")
            }
        })
    }

    /// Parses a line. Returns `None` for a blank line, a comment or recorded output. After an error, the
    /// parser is unchanged.
    pub(crate) fn parse(&mut self, line: &str) -> Parsed<Option<Statement>> {
        if line.trim_start().starts_with('>') {
            return Ok(None);
        }
        let unclosed = || SyntaxError::new("the line ends inside a quotation or after a backslash");
        let mut words = VecDeque::from(shlex::split(line.trim()).ok_or_else(unclosed)?);
        let Some(first) = words.pop_front() else { return Ok(None) };
        let command = self.find_command(&first, &mut words)?;
        let mut next = self.clone();
        next.permissions.iter_mut().try_for_each(|permissions| permissions.admit(command))?;
        let mut arguments = Arguments { words, command, permissions: self.permissions.clone() };
        let statement = next
            .statement(first, &mut arguments)
            .and_then(|statement| arguments.finish().map(|()| statement))
            .map_err(|error| {
                error.or_hint(format!("the usage is `{}`; see `help {}`", command.usage, command.name))
            })?;
        *self = next;
        Ok(Some(statement))
    }

    /// Identifies a line's command. If `first` is a client, takes the command's name from `rest`.
    fn find_command(&self, first: &str, rest: &mut VecDeque<String>) -> Parsed<&'static CommandHelp> {
        let client_command = |word: &str| table::find(word).filter(|it| it.follows_client());
        if self.clients.contains(first) {
            let names = || table::commands().filter(|it| it.follows_client()).map(|it| it.name);
            let hint = format!("a client's commands are {}", join(names(), ", "));
            let word = rest.pop_front().ok_or_else(|| {
                SyntaxError::new(format!("a command must follow the client `{first}`")).or_hint(&hint)
            })?;
            return client_command(&word)
                .ok_or_else(|| SyntaxError::unknown("client command", &word, names()).or_hint(hint));
        }
        match table::find(first) {
            Some(command) if !self.dialect.has(command) => {
                Err(SyntaxError::new(format!("`{first}` works only in `chinwag lab`"))
                    .or_hint("`help` lists the commands; use your own client to read and write keys"))
            }
            Some(command) if command.follows_client() => {
                Err(SyntaxError::new(format!("`{first}` must follow a client's name")).or_hint(format!(
                    "create a client with `client x at NODE`, then write `{}`",
                    command.usage.replace("CLIENT", "x")
                )))
            }
            Some(command) => Ok(command),
            None if self.dialect == Dialect::Lab
                && rest.front().is_some_and(|word| client_command(word).is_some()) =>
            {
                Err(if self.nodes.contains(first) {
                    SyntaxError::new(format!("`{first}` is a node, and only clients send requests"))
                        .or_hint(format!("create a client with `client x at {first}`"))
                } else {
                    SyntaxError::unknown("client", first, self.clients.iter().map(String::as_str))
                        .or_hint(format!("create the client with `client {first} at NODE`"))
                })
            }
            None => Err(SyntaxError::unknown("command", first, self.dialect.commands().map(|it| it.name))
                .or_hint("`help` lists the commands")),
        }
    }

    fn statement(&mut self, first: String, arguments: &mut Arguments) -> Parsed<Statement> {
        match arguments.command.name {
            "help" => help::help(arguments.optional().as_deref(), self.dialect).map(Statement::Help),
            name @ ("lesson" | "challenge" | "save" | "quit") => Err(SyntaxError::new(format!(
                "`{name}` works only at the prompt"
            ))
            .or_hint(match self.dialect {
                Dialect::Lab => "run `chinwag lab` in a terminal",
                Dialect::Dev | Dialect::Application => "send SIGTERM to stop the cluster",
            })),
            "cluster" => self.cluster(arguments).map(Statement::Cluster),
            _ if self.nodes.is_empty() => Err(SyntaxError::new("there is no cluster yet")
                .or_hint("create one first, for example with `cluster a b c`")),
            "expect" => self.assertion(arguments).map(Statement::Expect),
            "allow" if !self.has_goal => Err(SyntaxError::new("the challenge has no goal")
                .or_hint("add a `goal`, such as `goal stale`, before `allow`")),
            "allow" => {
                self.permissions = Some(Permissions::parse(arguments)?);
                Ok(Statement::Allow)
            }
            "judge" if self.permissions.is_none() => Err(SyntaxError::new("there is no challenge to judge")
                .or_hint("`challenge` lists the challenges, and `history` checks any history")),
            _ if arguments.command.follows_client() => {
                Ok(Statement::Command(Command::Client(first, self.client_command(arguments)?)))
            }
            _ => self.command(arguments).map(Statement::Command),
        }
    }

    fn command(&mut self, arguments: &mut Arguments) -> Parsed<Command> {
        use Command::{Inspect, Network, Operator, Process, Time};
        Ok(match arguments.command.name {
            "start" => Process(ProcessCommand::Start(self.node_spec(arguments)?)),
            "kill" => Process(ProcessCommand::Kill {
                nodes: self.some_nodes(arguments)?,
                loses_disk: arguments.option("disk", either("lost", "kept"))?.unwrap_or(false),
            }),
            "restart" => Process(ProcessCommand::Restart(self.some_nodes(arguments)?)),
            "pause" => Process(ProcessCommand::Pause(self.node(arguments)?, arguments.duration()?)),
            "slow" => Process(ProcessCommand::Slow(self.node(arguments)?, arguments.slowdown()?)),
            "skew" => Process(ProcessCommand::Skew(self.node(arguments)?, arguments.clock_offset()?)),
            "join" => Operator(OperatorCommand::Join(self.node_spec(arguments)?)),
            "decommission" => Operator(OperatorCommand::Decommission(self.node(arguments)?)),
            "remove" => Operator(OperatorCommand::Remove(self.node(arguments)?)),
            "repair" => Operator(OperatorCommand::Repair {
                node: self.node(arguments)?,
                peer: arguments.optional().map(|peer| self.known_node(peer)).transpose()?,
            }),
            "bucket" => Operator(OperatorCommand::Bucket(BucketSettings {
                name: arguments.required("a name")?,
                kind: arguments.option("kind", bucket_kind)?,
                n: arguments.option("n", replication_factor)?.map(ReplicationFactor::get),
                ttl: arguments.option("ttl", unless("off", lifetime))?.flatten(),
                delete_retention: delete_retention(arguments)?,
                ..BucketSettings::default()
            })),
            "settle" => Operator(OperatorCommand::Settle(
                arguments.option("limit", duration)?.unwrap_or(SETTLE_LIMIT_DEFAULT),
            )),
            "cut" => self.cut(arguments, true)?,
            "restore" => self.cut(arguments, false)?,
            "partition" => Network(NetworkCommand::Partition(self.groups(arguments)?)),
            "heal" => Network(NetworkCommand::AllLinks(LinkChange::Cut(false))),
            "hold" => self.hold(arguments)?,
            "drop" => self.message_action(arguments, MessageAction::Drop)?,
            "deliver" => self.message_action(arguments, MessageAction::Deliver)?,
            "release" => self.link_change(arguments, |_| Ok(LinkChange::Hold(false)))?,
            "latency" => self.link_change(arguments, |rest| rest.duration().map(LinkChange::Latency))?,
            "loss" => self.link_change(arguments, |rest| rest.percentage().map(LinkChange::LossPercent))?,
            "client" => self.client(arguments)?,
            "run" => Time(TimeCommand::Run(arguments.duration()?)),
            "step" => Time(TimeCommand::Step {
                topics: topics(arguments)?,
                count: if arguments.words.is_empty() { 1 } else { arguments.count()? },
            }),
            "wait" => Time(TimeCommand::Wait),
            "time" => Inspect(InspectCommand::Time),
            "store" => Inspect(InspectCommand::Store(self.any_nodes(arguments)?)),
            "versions" => Inspect(InspectCommand::Versions(arguments.required("a key")?)),
            "locate" => Inspect(InspectCommand::Locate(arguments.required("a key")?)),
            "ring" => Inspect(InspectCommand::Ring),
            "members" => Inspect(InspectCommand::Members(self.any_nodes(arguments)?)),
            "hints" => Inspect(InspectCommand::Hints(self.any_nodes(arguments)?)),
            "merkle" => Inspect(InspectCommand::Merkle(self.any_nodes(arguments)?)),
            "status" => Inspect(InspectCommand::Status),
            "history" => history(arguments)?,
            "goal" => {
                self.has_goal = true;
                let text = join(&arguments.words, " ");
                Command::Goal(text, self.assertion(arguments)?)
            }
            "judge" => Command::Judge,
            "mark" => Command::Mark,
            "messages" => Inspect(InspectCommand::Messages(message_filter(arguments)?)),
            "diagram" => {
                match arguments.option("svg", |path| path.ends_with(".svg").then(|| path.to_owned()))? {
                    Some(path) => Command::Svg(message_filter(arguments)?, path),
                    None => Inspect(InspectCommand::Diagram(message_filter(arguments)?)),
                }
            }
            name => unreachable!("the table's command `{name}` has no parser"),
        })
    }

    fn cluster(&mut self, arguments: &mut Arguments) -> Parsed<ClusterSpec> {
        *self = Self::default();
        let mut names = arguments.list();
        let preset = arguments.option("preset", |name| (name == "four-node").then_some(Preset::FourNode))?;
        let partitions = arguments.option("partitions", |count| {
            Partitions::new(from_str(count).filter(|count| *count <= PARTITIONS_MAX)?).ok()
        })?;
        if let Some(preset) = preset {
            if !names.is_empty() || partitions.is_some() {
                return Err(SyntaxError::new("a preset has its own nodes and partitions")
                    .or_hint("write `cluster preset=four-node`"));
            }
            names = preset.members().iter().map(|(name, _)| name.to_string()).collect();
        }
        if !(1..=usize::from(N_MAX)).contains(&names.len()) {
            return Err(arguments.missing(&format!("the names of 1 to {N_MAX} nodes")));
        }
        let zones = arguments.option("zones", |list| {
            let zones: Vec<Name> = list.split(',').map(|zone| Name::new(zone).ok()).collect::<Option<_>>()?;
            (zones.len() == names.len()).then_some(zones)
        })?;
        let mut zones = zones.into_iter().flatten();
        let mut nodes = Vec::new();
        for name in names {
            nodes.push(NodeSpec { name: self.new_name(&name)?, zone: zones.next() });
            self.nodes.insert(name);
        }
        let interval = |text: &str| duration(text).filter(|interval| *interval >= ANTI_ENTROPY_MIN);
        let fewer_nodes =
            u8::try_from(nodes.len()).ok().filter(|count| *count < ReplicationFactor::default().get());
        let default_n = fewer_nodes.and_then(|count| ReplicationFactor::new(count).ok()).unwrap_or_default();
        let n = arguments.option("n", unless("all", replication_factor))?.unwrap_or(Some(default_n));
        let kind = arguments.option("kind", bucket_kind)?.unwrap_or_default();
        if n.is_none() && kind.has_registers() {
            return Err(SyntaxError::new("registers need a fixed replication factor")
                .or_hint("replace `n=all` with a number"));
        }
        let delete_retention =
            delete_retention(arguments)?.unwrap_or_else(|| kind.default_delete_retention());
        if !delete_retention.is_zero() && !kind.has_siblings() {
            return Err(SyntaxError::new("only a bucket with siblings retains deletes")
                .or_hint("remove `delete-retention=`"));
        }
        Ok(ClusterSpec {
            delete_retention,
            n,
            nodes,
            preset,
            kind,
            partitions: partitions
                .unwrap_or_else(|| Partitions::new(PARTITIONS_DEFAULT).expect("the default is valid")),
            read_repair: arguments.option("read-repair", read_repair)?,
            repair: RepairConfig {
                hinted_handoff: arguments.option("hinted-handoff", either("on", "off"))?.unwrap_or(true),
                anti_entropy: arguments
                    .option("anti-entropy", unless("off", interval))?
                    .unwrap_or(Some(ANTI_ENTROPY_DEFAULT)),
                ..RepairConfig::default()
            },
            latency: arguments.option("latency", duration)?.unwrap_or(LATENCY_DEFAULT),
            seed: arguments.option("seed", from_str)?.unwrap_or(1),
            requests: request_settings(arguments)?,
        })
    }

    fn client(&mut self, arguments: &mut Arguments) -> Parsed<Command> {
        let name = arguments.required("a name")?;
        self.new_name(&name)?;
        if !arguments.keyword("at") {
            return Err(arguments.missing("the word `at` after the name"));
        }
        let create = ClientCommand::Create {
            nodes: self.some_nodes(arguments)?,
            session: arguments.option("guarantee", unless("none", from_str))?.flatten(),
            settings: request_settings(arguments)?,
        };
        self.clients.insert(name.clone());
        Ok(Command::Client(name, create))
    }

    fn client_command(&mut self, arguments: &mut Arguments) -> Parsed<ClientCommand> {
        let key = match arguments.command.name {
            "move" => return self.some_nodes(arguments).map(ClientCommand::Move),
            "set" => return request_settings(arguments).map(ClientCommand::Set),
            "list" => arguments.optional().unwrap_or_default(),
            _ => arguments.required("a key")?,
        };
        let operation = match arguments.command.name {
            "get" => KeyOperation::Get,
            "put" => put(arguments)?,
            "delete" => field(arguments)?.map_or(KeyOperation::Delete, |field| {
                KeyOperation::Typed(TypedOp::RemoveFields(vec![field]))
            }),
            "increment" => KeyOperation::Typed(TypedOp::Increment {
                field: field(arguments)?,
                by: arguments.option("by", from_str)?.unwrap_or(1),
            }),
            "add" => KeyOperation::Typed(TypedOp::AddMembers(members(arguments)?)),
            "discard" => KeyOperation::Typed(TypedOp::RemoveMembers(members(arguments)?)),
            "expire" => {
                let expiry = if arguments.keyword("off") {
                    Expiry::Never
                } else {
                    Expiry::After(arguments.duration()?)
                };
                KeyOperation::Typed(TypedOp::Expire(expiry, Vec::new()))
            }
            "cas" => KeyOperation::Cas {
                expected: Some(arguments.required("the old value")?).filter(|value| value != "-"),
                value: arguments.required("the new value")?,
            },
            "list" => KeyOperation::List,
            name => unreachable!("the table's command `{name}` has no parser"),
        };
        if matches!(operation, KeyOperation::Put { .. } | KeyOperation::Cas { .. } | KeyOperation::Typed(_)) {
            self.keys.insert(key.clone());
        }
        let settings = request_settings(arguments)?;
        if settings.max_staleness.is_some() && !matches!(operation, KeyOperation::Get) {
            return Err(SyntaxError::new("only a get has a maximum staleness"));
        }
        Ok(ClientCommand::Request { key, operation, settings, in_background: arguments.keyword("&") })
    }

    /// Parses the link of `cut` or `restore`, one end of which may be a client.
    fn cut(&self, arguments: &mut Arguments, is_cut: bool) -> Parsed<Command> {
        arguments.separate("->");
        let index = arguments.words.iter().position(|word| self.clients.contains(word));
        match index.and_then(|index| arguments.words.remove(index)) {
            Some(_) if arguments.words.iter().any(|word| word == "->") => {
                Err(SyntaxError::new("a client's link has no direction").or_hint("leave out `->`"))
            }
            Some(client) => {
                Ok(Command::Client(client, ClientCommand::Link { node: self.node(arguments)?, is_cut }))
            }
            None => {
                Ok(Command::Network(NetworkCommand::Links(self.link(arguments)?, LinkChange::Cut(is_cut))))
            }
        }
    }

    /// Parses a change that applies to all links unless a link comes first.
    fn link_change(
        &self,
        arguments: &mut Arguments,
        change: fn(&mut Arguments) -> Parsed<LinkChange>,
    ) -> Parsed<Command> {
        arguments.separate("->");
        let has_link =
            arguments.words.len() > 1 || arguments.words.iter().any(|word| self.nodes.contains(word));
        Ok(Command::Network(if has_link {
            NetworkCommand::Links(self.link(arguments)?, change(arguments)?)
        } else {
            NetworkCommand::AllLinks(change(arguments)?)
        }))
    }

    /// Parses `hold`, which applies to a single message if any word follows the two nodes of its link.
    fn hold(&self, arguments: &mut Arguments) -> Parsed<Command> {
        arguments.separate("->");
        if arguments.words.iter().filter(|word| *word != "->").count() > 2 {
            return self.message_action(arguments, MessageAction::Hold);
        }
        self.link_change(arguments, |_| Ok(LinkChange::Hold(true)))
    }

    fn message_action(&self, arguments: &mut Arguments, action: MessageAction) -> Parsed<Command> {
        arguments.separate("->");
        let position = arguments.option("nth", from_str)?;
        let Ok([link]) = <[Direction; 1]>::try_from(self.link(arguments)?) else {
            return Err(SyntaxError::new("a single message has one direction")
                .or_hint("write `->` between the sender and the receiver"));
        };
        let text = join(arguments.words.drain(..), " ");
        Ok(Command::Message(MessageSelector { link, text, position }, action))
    }

    fn link(&self, arguments: &mut Arguments) -> Parsed<Vec<Direction>> {
        let from = self.node(arguments)?;
        let is_one_way = arguments.keyword("->");
        let to = self.known_node(arguments.required("a second node")?)?;
        if from == to {
            return Err(SyntaxError::new(format!("node `{from}` has no link to itself")));
        }
        Ok(if is_one_way { vec![(from, to)] } else { vec![(from.clone(), to.clone()), (to, from)] })
    }

    fn groups(&self, arguments: &mut Arguments) -> Parsed<Vec<Vec<String>>> {
        arguments.separate("|");
        let groups = Vec::from_iter(arguments.list().split(|word| word == "|").map(<[String]>::to_vec));
        if groups.len() < 2 || groups.iter().any(Vec::is_empty) {
            return Err(arguments.missing("at least two groups of nodes, separated by `|`"));
        }
        self.distinct_nodes(groups.concat())?;
        Ok(groups)
    }

    /// Parses a node that may be new.
    fn node_spec(&mut self, arguments: &mut Arguments) -> Parsed<NodeSpec> {
        let word = arguments.required("a node")?;
        self.nodes.remove(&word);
        let name = self.new_name(&word)?;
        self.nodes.insert(word);
        Ok(NodeSpec { name, zone: arguments.option("zone", |zone| Name::new(zone).ok())? })
    }

    fn new_name(&self, word: &str) -> Parsed<Name> {
        if self.nodes.contains(word) || self.clients.contains(word) || table::find(word).is_some() {
            return Err(SyntaxError::new(format!("the name `{word}` is already in use"))
                .or_hint("nodes, clients and commands must all have different names"));
        }
        Name::new(word).map_err(|_invalid| {
            invalid("name", word, "use a short word of ASCII letters, digits, `.`, `_` and `-`")
        })
    }

    pub(super) fn node(&self, arguments: &mut Arguments) -> Parsed<String> {
        self.known_node(arguments.required("a node")?)
    }

    fn any_nodes(&self, arguments: &mut Arguments) -> Parsed<Vec<String>> {
        self.distinct_nodes(arguments.list())
    }

    fn some_nodes(&self, arguments: &mut Arguments) -> Parsed<Vec<String>> {
        Some(self.any_nodes(arguments)?)
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| arguments.missing("a node"))
    }

    fn distinct_nodes(&self, words: Vec<String>) -> Parsed<Vec<String>> {
        let mut nodes = Vec::new();
        for word in words {
            if nodes.contains(&word) {
                return Err(SyntaxError::new(format!("node `{word}` is listed twice")));
            }
            nodes.push(self.known_node(word)?);
        }
        Ok(nodes)
    }

    fn known_node(&self, word: String) -> Parsed<String> {
        if self.nodes.contains(&word) {
            return Ok(word);
        }
        Err(SyntaxError::new(format!("`{word}` is not a node"))
            .or_hint(format!("the nodes are {}", join(&self.nodes, ", "))))
    }
}

fn history(arguments: &mut Arguments) -> Parsed<Command> {
    let path = arguments.option("jsonl", |path| path.ends_with(".jsonl").then(|| path.to_owned()))?;
    let model = arguments.option("model", |word| Some(MODELS.iter().find(|(name, _)| *name == word)?.1))?;
    match (path, model) {
        (Some(path), _) => Ok(Command::ExportHistory(model, path)),
        (None, Some(_)) => {
            Err(SyntaxError::new("`model=` applies only to an export").or_hint("add `jsonl=FILE`"))
        }
        (None, None) => Ok(Command::Inspect(InspectCommand::History)),
    }
}

fn put(arguments: &mut Arguments) -> Parsed<KeyOperation> {
    let value = arguments.required("a value")?;
    let is_blind = arguments.option("context", either("none", "last"))?.unwrap_or(false);
    match (field(arguments)?, arguments.option("ttl", duration)?) {
        (None, ttl) => Ok(KeyOperation::Put { value, is_blind, ttl }),
        (Some(field), None) => Ok(KeyOperation::Typed(TypedOp::SetFields(vec![(field, value.into())]))),
        (Some(_), Some(_)) => {
            Err(SyntaxError::new("a field cannot expire").or_hint("use `expire` on the whole key"))
        }
    }
}

fn field(arguments: &mut Arguments) -> Parsed<Option<Bytes>> {
    arguments.option("field", |name| Some(name.to_owned().into()))
}

fn members(arguments: &mut Arguments) -> Parsed<Vec<Bytes>> {
    let first = arguments.required("a member")?;
    Ok([first].into_iter().chain(arguments.list()).map(Bytes::from).collect())
}

fn request_settings(arguments: &mut Arguments) -> Parsed<RequestSettings> {
    let both = arguments.option("consistency", from_str)?;
    Ok(RequestSettings {
        r: arguments.option("r", from_str)?.or(both),
        w: arguments.option("w", from_str)?.or(both),
        is_strict: arguments.option("quorum", either("strict", "sloppy"))?,
        max_staleness: arguments
            .option("max-staleness", unless("off", duration))?
            .map(|bound| bound.map_or(MaxStaleness::Off, MaxStaleness::Bound)),
        timeout: arguments.option("timeout", duration)?,
    })
}

fn topics(arguments: &mut Arguments) -> Parsed<Vec<MessageTopic>> {
    let topic = |name: &str| MessageTopic::ALL.into_iter().find(|topic| topic.name() == name);
    let topics = arguments.option("show", |list| match list {
        "all" => Some(MessageTopic::ALL.to_vec()),
        _ => list.split(',').map(topic).collect(),
    })?;
    Ok(topics.unwrap_or_else(|| vec![MessageTopic::Data]))
}

fn message_filter(arguments: &mut Arguments) -> Parsed<MessageFilter> {
    let last = arguments.option("last", |count| from_str(count).filter(|count| *count > 0))?;
    Ok(MessageFilter { topics: topics(arguments)?, last: last.unwrap_or(LAST_MESSAGES_DEFAULT) })
}

fn delete_retention(arguments: &mut Arguments) -> Parsed<Option<Duration>> {
    Ok(arguments.option("delete-retention", unless("off", lifetime))?.map(Option::unwrap_or_default))
}

fn bucket_kind(name: &str) -> Option<BucketKind> {
    BucketKind::ALL.into_iter().find(|kind| kind.name() == name)
}

fn read_repair(name: &str) -> Option<ReadRepair> {
    ReadRepair::ALL.into_iter().find(|repair| repair.name() == name)
}

fn replication_factor(text: &str) -> Option<ReplicationFactor> {
    ReplicationFactor::new(from_str(text)?).ok()
}
