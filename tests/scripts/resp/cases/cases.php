<?php
// The PHP cases of applications.py. Usage: php cases.php CASE URL URL URL

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Container/autoload.php';

function laravel_put_many(array $caches): int
{
    $keys = array_map(fn ($index) => "key$index", range(1, 50));
    $entries = array_combine($keys, $keys);
    $caches[0]->putMany($entries, 60);
    return count(array_intersect_assoc($entries, $caches[1]->many($keys)));
}

// The limiter checks and counts in separate commands, so only sequential requests have an exact result.
function laravel_rate_limiter(array $caches): int
{
    $attempt = fn ($index) => (new RateLimiter($caches[$index % count($caches)]))->attempt('client', 5, fn () => true);
    return count(array_filter(range(1, 60), $attempt));
}

function cache(string $url): Repository
{
    return new Repository(new RedisStore(new RedisManager(new Container(), 'phpredis', ['default' => ['url' => $url]])));
}

try {
    echo json_encode($argv[1](array_map('cache', array_slice($argv, 2))));
} catch (Exception $error) {
    fwrite(STDERR, $error::class . ': ' . $error->getMessage());
    exit(1);
}
