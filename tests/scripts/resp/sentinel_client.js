// The JavaScript clients of cluster_checks.py. Usage: node sentinel_client.js node-redis|ioredis DATABASE PORT PORT PORT
// The client writes until it is killed. After each successful write, it prints the port of the node in use.
const { setTimeout } = require('node:timers/promises');

const library = process.argv[2];
const [database, ...ports] = process.argv.slice(3).map(Number);
const sentinels = ports.map((port) => ({ host: '127.0.0.1', port }));
const report = (error) => console.error(`${library}: ${error}`);

const libraries = {
  'node-redis': () =>
    require('redis')
      .createSentinel({ name: 'mymaster', sentinelRootNodes: sentinels, nodeClientOptions: { database } })
      .on('error', report)
      .connect(),
  ioredis: () => new (require('ioredis'))({ name: 'mymaster', sentinels, db: database }).on('error', report),
};

async function main() {
  const client = await libraries[library]();
  for (;;) {
    try {
      const [, port] = (await client.info('server')).match(/tcp_port:(\d+)/);
      await client.set('key', 'value');
      console.log(port);
    } catch (error) {
      report(error);
    }
    await setTimeout(20);
  }
}

main();
