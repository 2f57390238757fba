# The Ruby cases of applications.py. Usage: ruby cases.rb CASE URL URL URL
require "active_support/all"
require "json"
require "rack"
require "rack/attack"

NAME, *URLS = ARGV
KEYS = Array.new(50) { |index| "key#{index}" }
Thread.report_on_exception = false

def cache(url) = ActiveSupport::Cache::RedisCacheStore.new(url: url)

def rails_write_multi
  cache(URLS[0]).write_multi(KEYS.to_h { |key| [key, key] })
  cache(URLS[1]).read_multi(*KEYS).count { |key, value| key == value }
end

def rails_unless_exist
  caches = (URLS * 2).map { |url| cache(url) }
  KEYS.count do |key|
    caches.map { |cache| Thread.new { cache.write(key, 1, unless_exist: true, expires_in: 60) } }.map(&:value).one?
  end
end

# Rack::Attack has one store for each process, so each worker is a process.
def rack_attack
  # The period is so long that no run crosses the end of a window.
  Rack::Attack.throttle("requests", limit: 5, period: 100.years.to_i, &:path)
  app = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
  admitted = ->(requests) { KEYS.sum { |key| requests.times.count { app.get("/#{key}").ok? } } }
  # Rack::Attack creates a counter with GET and SET, so concurrent first requests are miscounted on Redis too.
  Rack::Attack.cache.store = cache(URLS[0])
  first = admitted.(1)
  results, writer = IO.pipe
  (URLS * 2).each do |url|
    fork do
      Rack::Attack.cache.store = cache(url)
      writer.puts(admitted.(3))
    end
  end
  writer.close
  exit 1 unless Process.waitall.all? { |_, status| status.success? }
  first + results.sum(&:to_i)
end

begin
  puts JSON.generate(send(NAME))
rescue StandardError => error
  abort "#{error.class}: #{error.message}"
end
