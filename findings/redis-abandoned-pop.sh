#!/usr/bin/env bash
# redis 1.8.0 (Rust) and ioredis 6.2.0 (JavaScript): a BLPOP that timed out on the client still consumes the next element, which is lost
#
# Guess:   blpop("jobs", 5.0) waits for five seconds, and after an error nothing has been taken.
# Instead: A connection shared by tasks limits each answer to half a second by default, and ioredis to its
#          commandTimeout. The call fails, but the command stays with the server: the next job is handed to it and
#          dropped on arrival.
# Matters: A queue that was idle loses one job for each attempt, and no log says so.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
npm_packages ioredis@6.2.0

rust 'redis = { version = "=1.8.0", default-features = false, features = ["tokio-comp"] }' \
  'tokio = { version = "1", features = ["macros", "rt"] }' >seen <<RUST
use redis::{AsyncCommands, RedisResult};

#[tokio::main(flavor = "current_thread")]
async fn main() -> RedisResult<()> {
    let client = redis::Client::open("redis://127.0.0.1:$redis")?;
    let mut worker = client.get_multiplexed_async_connection().await?;
    let job: RedisResult<Option<(String, String)>> = worker.blpop("jobs", 5.0).await;
    println!("redis-rs: a wait of 5 s ends with: {}", job.unwrap_err());

    let mut producer = client.get_multiplexed_async_connection().await?;
    let _: () = producer.rpush("jobs", "job").await?;
    let next: Option<(String, String)> = worker.blpop("jobs", 0.1).await?;
    println!("redis-rs: a job is added, the worker asks again and gets {next:?}");
    println!("redis-rs: jobs left: {}", producer.llen::<_, usize>("jobs").await?);
    Ok(())
}
RUST
node - "$redis" >>seen <<'JS'
const Redis = require('ioredis');
(async () => {
  const worker = new Redis(process.argv[2], { commandTimeout: 200 });
  await worker.blpop('tasks', 5).catch((error) => console.log('ioredis: a wait of 5 s ends with:', error.message));
  const producer = new Redis(process.argv[2]);
  await producer.rpush('tasks', 'task');
  console.log('ioredis: a task is added, tasks left:', await producer.llen('tasks'));
  worker.disconnect();
  producer.disconnect();
})();
JS
expect_lines seen <<'END'
redis-rs: a wait of 5 s ends with: timed out
redis-rs: a job is added, the worker asks again and gets None
redis-rs: jobs left: 0
ioredis: a wait of 5 s ends with: Command timed out
ioredis: a task is added, tasks left: 0
END
