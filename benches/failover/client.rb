# Like client.py, for redis-rb.

require "redis"

mode, addresses, task, key = ARGV
servers = addresses.split(",").map { |it| it.split(":") }.map { |h, p| { host: h, port: p.to_i } }
options = mode == "sentinel" ? { url: "redis://mymaster", sentinels: servers } : servers[0]
client = Redis.new(**options)

$stdout.sync = true
(0..).each do |number|
  begin
    task == "write" ? client.sadd(key, [number]) : client.blpop(key, timeout: 2)
    puts "ok #{number} #{(Time.now.to_f * 1000).to_i}"
  rescue Redis::CommandError => error
    puts "reply #{error}"
  rescue Redis::BaseError => error
    puts "error #{error}"
  end
  sleep 0.005
end
