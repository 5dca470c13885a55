# Drives Dalli. mod.rs describes the arguments and the input.
require "dalli"
require "logger"
require "openssl"

def equal(actual, expected)
  actual == expected or raise "expected #{expected.inspect}, got #{actual.inspect}"
end

def features(client)
  client.flush
  # Dalli marshals the values, and compresses the long one.
  values = { "text" => "žluť", "a space" => { list: [1, nil] }, "long" => "x" * 99_999 }
  client.multi { values.each { |key, value| client.set(key, value) } }
  values.each { |key, value| equal client.get(key), value }
  # Dalli 3.0 raises NoMethodError in a multi-get over TLS.
  equal client.get_multi(*values.keys, "missing"), values unless ENV["TEST_CA"]
  equal [!!client.add("new", "a"), !!client.add("new", "a")], [true, false]
  client.replace("new", "b", 0, raw: true)
  client.append("new", "c")
  client.prepend("new", "a")
  equal [client.gat("new", 600), client.delete("new"), client.get("new")], ["abc", true, nil]
  equal [client.incr("n"), client.incr("n", 1, 600, 5), client.decr("n", 9)], [nil, 5, 0]
  _, token = client.get_cas("text")
  equal [client.touch("text", 600), client.touch("missing", 600)], [true, nil]
  equal %w[won lost].map { |value| !!client.set_cas("text", value, token) }, [true, false]
  client.delete_cas("text", token)
  client.cas("text", &:upcase)
  equal client.fetch("text") { "computed" }, "WON"
  equal [1, 2].map { |value| client.fetch_with_lock("lock", ttl: 600) { value } }, [1, 1] if META
  equal client.stats.transform_values { |stats| stats["version"] }, client.version
end

META = ARGV[0] == "dalli-meta"
equal Dalli::VERSION.to_i >= 5, META
$stdout.sync = true
Dalli.logger = Logger.new($stderr, level: :warn)
options = { socket_timeout: 10 }
if ENV["TEST_PASSWORD"]
  tls = OpenSSL::SSL::SSLContext.new
  tls.set_params(ca_file: ENV["TEST_CA"])
  options.update(username: "app", password: ENV["TEST_PASSWORD"], ssl_context: tls)
end
client = Dalli::Client.new(ARGV[1].split(","), options)

$stdin.each_line do |line|
  verb, key = line.split
  case verb
  when "features" then puts features(client)
  when "set" then puts !!client.set(key, { key: key }, 600)
  when "get" then puts client.get(key) == { key: key }
  end
rescue Dalli::DalliError => e
  puts e.message.inspect
end
