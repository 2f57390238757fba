#!/usr/bin/env bash
# turmoil 0.7.2 (Rust): a TCP connection that was written to during a network partition stalls forever, without an error
#
# Guess:   What is written in a simulated partition arrives a little after repair(), as it does after hold() and
#          release().
# Instead: It is dropped and never sent again, and all that follows waits behind the gap for ever. Who connects in a
#          partition is refused at once, where a real one gets no answer for minutes.
# Matters: Reconnecting and failure detection are tested on another network than the one outside.
. "$(dirname "$0")/lib/run.sh"

rust 'turmoil = "=0.7.2"' 'tokio = { version = "1", features = ["io-util", "time"] }' >seen <<'RUST'
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use turmoil::net::{TcpListener, TcpStream};

/// What a server has read half a simulated minute after the link was cut and mended.
fn received(cut: fn(&'static str, &'static str), mend: fn(&'static str, &'static str)) -> String {
    let received = Rc::new(RefCell::new(String::new()));
    let mut sim = turmoil::Builder::new()
        .tick_duration(Duration::from_millis(10))
        .simulation_duration(Duration::from_secs(60))
        .build();
    let log = received.clone();
    sim.host("server", move || {
        let log = log.clone();
        async move {
            let (mut stream, _) = TcpListener::bind("0.0.0.0:80").await?.accept().await?;
            let mut buffer = [0; 64];
            loop {
                let length = stream.read(&mut buffer).await?;
                log.borrow_mut().push_str(std::str::from_utf8(&buffer[..length])?);
            }
        }
    });
    sim.client("client", async move {
        let mut stream = TcpStream::connect("server:80").await?;
        stream.write_all(b"before").await?;
        sleep(Duration::from_secs(1)).await;
        cut("client", "server");
        stream.write_all(b" during").await?;
        sleep(Duration::from_secs(1)).await;
        mend("client", "server");
        stream.write_all(b" after").await?;
        sleep(Duration::from_secs(30)).await;
        stream.write_all(b" later").await?;
        sleep(Duration::from_secs(1)).await;
        Ok(())
    });
    sim.run().unwrap();
    received.take()
}

fn main() {
    println!("hold and release: {}", received(turmoil::hold, turmoil::release));
    println!("partition and repair: {}", received(turmoil::partition, turmoil::repair));

    let mut sim = turmoil::Builder::new().build();
    sim.host("server", || async {
        TcpListener::bind("0.0.0.0:80").await?.accept().await?;
        Ok(())
    });
    sim.client("client", async {
        turmoil::partition("client", "server");
        let started = Instant::now();
        let error = TcpStream::connect("server:80").await.unwrap_err();
        println!("connecting in a partition: {:?} after {:?}", error.kind(), started.elapsed());
        Ok(())
    });
    sim.run().unwrap();
}
RUST
expect_lines seen <<'END'
hold and release: before during after later
partition and repair: before
connecting in a partition: ConnectionRefused after 0ns
END
