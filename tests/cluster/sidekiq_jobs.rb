# A Sidekiq application. `sidekiq_jobs.rb FIRST LAST` enqueues the jobs with these numbers.

require "sidekiq"

class Record
  include Sidekiq::Worker

  def perform(number, _payload)
    Sidekiq.redis { |redis| redis.sadd("done", [number]) }
  end
end

if $PROGRAM_NAME == __FILE__
  (Integer(ARGV[0])..Integer(ARGV[1])).each { |number| Record.perform_async(number, ENV["PAYLOAD"]) }
end
