// The JavaScript clients of clients.py. Usage: node clients.js node-redis|ioredis URL
const assert = require('node:assert/strict');

// Both libraries pipeline concurrent calls on one connection.
async function checkCommonCommands(client) {
  const counts = Array.from({ length: 200 }, (_, index) => index + 1);
  assert.deepEqual(await Promise.all(counts.map(() => client.incr('visits'))), counts);
  assert.equal(await client.set('name', 'alice'), 'OK');
  assert.deepEqual([await client.get('name'), await client.get('missing')], ['alice', null]);
  await assert.rejects(client.rename('name', 'other'), /REFUSED .*several keys atomically/);
}

const libraries = {
  async 'node-redis'(url) {
    const client = await require('redis').createClient({ url }).connect();
    await checkCommonCommands(client);
    assert.deepEqual(await client.multi().sAdd('tags', 'a').sMembers('tags').exec(), [1, ['a']]);
    await client.hSet('cart', { tea: 2 });
    assert.deepEqual({ ...(await client.hGetAll('cart')) }, { tea: '2' });
    const keys = [];
    for await (const page of client.scanIterator({ COUNT: 1 })) keys.push(...page);
    assert.deepEqual(keys, ['cart', 'name', 'tags', 'visits']);
    await client.close();
  },

  async ioredis(url) {
    const Redis = require('ioredis');
    const client = new Redis(url);
    await checkCommonCommands(client);
    assert.deepEqual(await client.multi().sadd('tags', 'a').smembers('tags').exec(), [[null, 1], [null, ['a']]]);
    await client.hset('cart', { tea: 2 });
    assert.deepEqual({ ...(await client.hgetall('cart')) }, { tea: '2' });
    assert.deepEqual((await client.scanStream({ count: 1 }).toArray()).flat(), ['cart', 'name', 'tags', 'visits']);
    await client.quit();
  },
};

libraries[process.argv[2]](process.argv[3]);
