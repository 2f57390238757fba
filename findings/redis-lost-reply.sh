#!/usr/bin/env bash
# redis-py 8.2.1 and ioredis 6.2.0 (JavaScript): an automatic retry applies INCR twice when the reply is lost
#
# Guess:   If the connection breaks after the server has done the work, the client gets an error, as from node-redis:
#          the outcome is unknown.
# Instead: With their defaults both send the command again on a new connection and report that one's answer. SET NX then
#          says "somebody else has it" of its own key.
# Matters: A recorded history holds a definite failure that took effect, and there is a lock that nobody knows to hold.
. "$(dirname "$0")/lib/run.sh"
. "$lib/redis.sh"
pypi redis==8.2.1
npm_packages ioredis@6.2.0 redis@6.4.0

# behind WORD COMMAND...: runs the command with $PORT, where the first reply to WORD is lost.
behind() {
  local word=$1 port; shift
  port=$(free_port)
  serve "lose-$port" python "$lib/lose_reply.py" "$port" "$redis" "$word"
  await 60 listens "$port"
  PORT=$port timeout 20 "$@"
}

cat >ioredis.js <<'JS'
const Redis = require('ioredis');
const client = new Redis(+process.env.PORT);
client.on('error', () => {});
client.incr('ioredis').then(console.log, () => console.log('error')).finally(() => client.disconnect());
JS
cat >node-redis.js <<'JS'
const client = require('redis').createClient({ url: `redis://127.0.0.1:${process.env.PORT}` });
client.on('error', () => {});
client.connect()
  .then(() => client.incr('node-redis'))
  .then(console.log, () => console.log('error'))
  .finally(() => client.destroy());
JS
redis_py='import os, redis; client = redis.Redis(port=int(os.environ["PORT"]))'

expect "redis-py: one INCR returns" 2 "$(behind INCR python -c "$redis_py; print(client.incr('redis-py'))")"
expect "ioredis: one INCR returns" 2 "$(behind incr node ioredis.js)"
expect "node-redis: one INCR returns" error "$(behind INCR node node-redis.js)"
expect "node-redis: the counter is at" 1 "$(on "$redis" get node-redis)"

expect "redis-py: SET NX by me returns" None \
  "$(behind NX python -c "$redis_py; print(client.set('lock', 'me', nx=True))")"
expect "the lock is held by" me "$(on "$redis" get lock)"
