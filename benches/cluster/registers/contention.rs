//! Measures the latency of compare-and-set over HTTP while many writers increment one register, through one
//! node and through five.

use std::convert::Infallible;
use std::io::{Write, stdout};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use chinwag_load::OperationStats;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use reqwest::header::{ETAG, IF_MATCH};
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use tokio::time::Instant;

use crate::cluster::TestCluster;

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const WRITERS: usize = 19;
const ROUND_DURATION: Duration = Duration::from_secs(6);

/// Alternates between one node and five, `rounds` times. Fails if any request fails.
pub(crate) async fn run(rounds: u32) -> Result<()> {
    let cluster = TestCluster::start(&NODES, &["--http", "127.0.0.1:0"]).await;
    cluster.wait_until_stable().await;
    cluster.run("a", &["bucket", "create", "r", "--kind", "register"]).await.text();
    cluster.wait_until_stable().await;
    let urls = NODES.map(|node| format!("{}/v1/buckets/r/keys/counter", cluster.url(node)));
    let http = Client::builder().no_proxy().build()?;
    for url in &urls {
        http.put(url).body("0").send().await?.error_for_status()?;
    }
    for round in 1..=rounds {
        let [one_p99, one_max] = measure_tail_ms(&http, &urls[..1]).await?;
        let [five_p99, five_max] = measure_tail_ms(&http, &urls).await?;
        writeln!(
            stdout(),
            "round {round}: p99 {five_p99:.0} ms through five nodes, {:.2} times that through one; \
             slowest {five_max:.0} ms, {:.2} times",
            five_p99 / one_p99,
            five_max / one_max
        )?;
    }
    Ok(())
}

/// Spreads the writers over `urls`, and returns the 99th percentile and the maximum of all requests' latency.
async fn measure_tail_ms(http: &Client, urls: &[String]) -> Result<[f64; 2]> {
    let end = Instant::now() + ROUND_DURATION;
    let stats = Mutex::default();
    let writers = urls.iter().cycle().take(WRITERS).map(|url| increment_until(end, http, url, &stats));
    try_join_all(writers).await?;
    let stats = stats.into_inner();
    Ok([0.99, 1.0].map(|quantile| stats.latency_ms_at(quantile)))
}

/// Reads the register and tries to increment it, repeatedly.
async fn increment_until(
    end: Instant,
    http: &Client,
    url: &str,
    stats: &Mutex<OperationStats>,
) -> Result<()> {
    while Instant::now() < end {
        let current = send(http.get(url.replace("/keys/", "/raw/")), stats).await?;
        let version = current.headers().get(ETAG).context("the response has no ETag")?.clone();
        let next = current.text().await?.parse::<u64>()? + 1;
        let swap = http.put(url).header(IF_MATCH, version).body(next.to_string());
        send(swap, stats).await?.bytes().await?;
    }
    Ok(())
}

/// Sends a request and records its latency. A compare-and-set that another writer has won is not an error.
async fn send(request: RequestBuilder, stats: &Mutex<OperationStats>) -> Result<Response> {
    let start = Instant::now();
    let response = request.send().await?;
    stats.lock().record(start.elapsed(), None::<Infallible>);
    let status = response.status();
    if !status.is_success() && status != StatusCode::PRECONDITION_FAILED {
        bail!("a request failed with {status}: {}", response.text().await?);
    }
    Ok(response)
}
