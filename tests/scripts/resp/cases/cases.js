// The JavaScript cases of applications.py. Usage: node cases.js CASE URL URL URL
const { once } = require('node:events');

const [name, ...urls] = process.argv.slice(2);
const count = (results) => results.filter(Boolean).length;
const keyv = (url) => require('@keyv/redis').createKeyv(url);

const cases = {
  async keyv_set_many() {
    const keys = Array.from({ length: 50 }, (_, index) => `key${index}`);
    await keyv(urls[0]).setMany(keys.map((key) => ({ key, value: key, ttl: 60_000 })));
    return count((await keyv(urls[1]).getMany(keys)).map((value, index) => value === keys[index]));
  },

  async keyv_large_value() {
    const writer = keyv(urls[0]);
    await writer.set('page', 'old');
    if (!(await writer.set('page', 'x'.repeat(1_200_000)))) throw new Error('set returned false');
    return (await keyv(urls[1]).get('page')).length;
  },

  async connect_redis() {
    // The package is an ECMAScript module, and `import` does not search NODE_PATH.
    const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
    let cookie = '';
    let visits;
    for (const url of [...urls, ...urls]) {
      const store = new RedisStore({ client: await require('redis').createClient({ url }).connect() });
      const server = require('express')()
        .use(require('express-session')({ store, secret: 'secret', resave: false, saveUninitialized: false }))
        .get('/', (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)))
        .listen(0, '127.0.0.1');
      await once(server, 'listening');
      const response = await fetch(`http://127.0.0.1:${server.address().port}`, { headers: { cookie } });
      cookie = response.headers.get('set-cookie')?.split(';')[0] ?? cookie;
      visits = await response.json();
    }
    return visits;
  },

  async rate_limiter_flexible() {
    const { RateLimiterRedis, RateLimiterRes } = require('rate-limiter-flexible');
    const Redis = require('ioredis');
    const limiters = urls.map((url) => new RateLimiterRedis({ storeClient: new Redis(url), points: 5, duration: 3600 }));
    const isAdmitted = (limiter) =>
      limiter.consume('client').catch((reason) => (reason instanceof RateLimiterRes ? false : Promise.reject(reason)));
    return count(await Promise.all(Array.from({ length: 60 }, (_, index) => isAdmitted(limiters[index % urls.length]))));
  },
};

cases[name]().then(
  (result) => {
    console.log(JSON.stringify(result));
    process.exit(0);
  },
  (error) => {
    console.error(String(error));
    process.exit(1);
  },
);
