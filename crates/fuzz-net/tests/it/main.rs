//! Integration tests: faulty sockets on loopback, with raw UDP and with QUIC, and QUIC on the simulated
//! network.

#[cfg(test)]
mod pinned;
#[cfg(test)]
mod quic;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod support;
#[cfg(test)]
mod udp;
