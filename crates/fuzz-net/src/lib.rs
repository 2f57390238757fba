//! Network fault injection below QUIC and TCP, fault scenarios, and a deterministic network simulation.
//!
//! Fault decisions depend only on addresses, packet lengths and times, never on payloads.
//!
//! | module | contents |
//! |---|---|
//! | `faults` | [`LinkFaults`]: the fault settings of one directed link |
//! | `link` | [`Link`]: decides each packet's outcome, using the link's own random stream |
//! | `plan`, `table` | [`FaultTable`]: the active faults between all nodes |
//! | `packet_log` | [`LinkWindowStats`], [`LinkFaultCondition`]: recent packet outcomes and link conditions |
//! | `socket`, `delay` | [`FaultySocket`]: a real UDP socket with a table's faults |
//! | `relay` | [`TcpRelay`]: a TCP proxy with a table's faults, for external processes |
//! | `sim` | [`SimNet`]: a simulated network with a table's faults; the same seed gives the same bytes |
//! | `timer` | [`PreciseTimer`], [`virtual_time_runtime`]: sleeps that are finer than a millisecond |
//! | `scenario` | [`Scenario`]: a schedule of faults, in TOML |
//! | `nemesis` | [`Nemesis`]: generates a scenario's steps at random |
//! | `play` | [`play`]: runs a scenario's steps against a table |
//!
//! This example drops 10% of the packets that one node sends, then isolates the node with a network
//! partition:
//!
//! ```
//! use chinwag_fuzz_net::{FaultTable, FaultySocket, LinkFaults, NodeSelector, SimNet};
//! use quinn::Runtime;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> std::io::Result<()> {
//! let table = FaultTable::new(42);
//! let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
//! let socket = quinn::TokioRuntime.wrap_udp_socket(socket)?;
//! let socket = FaultySocket::wrap(socket, &table, "replica0")?; // for quinn::Endpoint::new_with_abstract_socket
//!
//! let lossy = LinkFaults { drop: 0.1, ..LinkFaults::default() };
//! table.set_links(&NodeSelector::nodes(["replica0"]), &NodeSelector::All, lossy);
//! table.partition([vec!["replica0"], vec!["replica1", "replica2"]]);
//!
//! // An in-memory network with the same faults, reproducible under tokio's paused clock:
//! let net = SimNet::new(table);
//! let simulated = net.bind(([10, 0, 0, 1], 4433).into(), "replica0")?;
//! # drop((socket, simulated));
//! # Ok(())
//! # }
//! ```
//!
//! This crate is internal to chinwag, and has no stable API.

mod clock;
mod faults;
mod link;
mod nemesis;
mod scenario;
mod selector;
mod table;

mod delay;
mod disk;
mod duration;
mod packet_log;
mod plan;
mod play;
mod random;
mod relay;
mod schema;
mod sim;
mod slowdown;
mod socket;
mod timer;

pub use clock::ClockOffset;
pub use disk::{DiskDurability, DiskFault, DiskFile, DiskSettings, FileCorruption, IoFaultKind};
pub use faults::{Bandwidth, GilbertElliott, Latency, LinkFaults};
pub use link::{Link, LinkStats, PacketCorruption, PacketVerdict};
pub use nemesis::Nemesis;
pub use packet_log::{LinkFaultChange, LinkFaultCondition, LinkWindowStats};
pub use play::{NodeSupervisor, PlayError, play};
pub use relay::TcpRelay;
pub use scenario::{
    RingAction, Scenario, ScenarioAction, ScenarioError, ScenarioPhase, ScenarioProblem, ScenarioStep,
    StepKind,
};
pub use selector::NodeSelector;
pub use sim::{SimNet, SimRuntime, SimSocket, SimStats, SimulationSettings};
pub use slowdown::Slowdown;
pub use socket::FaultySocket;
pub use table::{FaultTable, LinkReport};
pub use timer::{PreciseTimer, virtual_time_runtime};
