#!/usr/bin/env bash
# redlock 4.2.0 (JavaScript): a per-call retry count of 0 is ignored, so the client makes eleven attempts
#
# Guess:   lockWithOptions(name, time, { retryCount: 0 }) fails at once if somebody else holds the lock.
# Instead: 0 counts as not given, so the 10 retries of the constructor apply. The same 0 given there does what it says.
# Matters: The second server waits until the first has done the job, gets the lock, and does it again. Keep one Redlock
#          made with retryCount: 0 for this.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
npm_packages redlock@4.2.0 ioredis@6.2.0

node - "$redis" >seen <<'JS'
const { setTimeout: after } = require('timers/promises');
const Redis = require('ioredis');
const Redlock = require('redlock');
const client = new Redis(process.argv[2]);

async function night(what, server, options) {
  let sent = 0;
  const job = async (lock) => {
    sent++;
    await after(100);
    await lock.unlock();
  };
  const first = job(await server.lock('newsletter', 60_000));
  await server.lockWithOptions('newsletter', 60_000, options).then(job, () => {});
  await first;
  console.log(`${what}: newsletters sent: ${sent}`);
}

(async () => {
  await night('retryCount: 0 for this lock', new Redlock([client]), { retryCount: 0 });
  await night('retryCount: 0 for all locks', new Redlock([client], { retryCount: 0 }), {});
  await client.set('newsletter', 'of somebody who keeps it');
  await new Redlock([client]).lockWithOptions('newsletter', 60_000, { retryCount: 0 })
    .catch((error) => console.log('retryCount: 0 for a lock that stays taken: attempts:', error.attempts));
  client.disconnect();
})();
JS
expect_lines seen <<'END'
retryCount: 0 for this lock: newsletters sent: 2
retryCount: 0 for all locks: newsletters sent: 1
retryCount: 0 for a lock that stays taken: attempts: 11
END
