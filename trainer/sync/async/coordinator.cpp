#include "trainer/sync/async/coordinator.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/system/host_clock.h"

namespace lockstep::trainer {

namespace {

std::optional<ArrivalReader> open_replay(const std::string& replay, const std::string& run_directory) {
  if (replay.empty()) return std::nullopt;
  std::error_code unknown;
  if (std::filesystem::equivalent(arrival_log_path(replay), arrival_log_path(run_directory), unknown))
    throw Error(Fault::config, "sync.hybrid.replay is the log that this run would overwrite",
                "replay into another directory with --run-dir");
  return ArrivalReader(arrival_log_path(replay));
}

}  // namespace

Coordinator::Coordinator(const AsyncPlan& plan, const AsyncLoop& loop, const std::string& replay,
                         std::vector<std::int64_t>& histogram)
    : plan_(plan),
      histogram_(histogram),
      reader_(open_replay(replay, loop.run_directory)),
      writer_(arrival_log_path(loop.run_directory), loop.from),
      replayed_(plan.groups.size()) {}

void Coordinator::begin(const AsyncLoop& loop, std::int64_t cursor) {
  barrier_ = {.step = loop.to, .cursor = cursor, .loss = barrier_.loss};
  completed_ = cursor;
  from_ = recorded_ = loop.from;
  began_s_ = recorded_s_ = now_s();
  reported_s_.assign(plan_.groups.size(), began_s_);
  ticket_s_.resize(plan_.groups.size());
  if (!reader_) return;
  const std::optional<LoggedUpdates> logged = reader_->next(plan_, loop.from, cursor);
  if (!logged) {
    loop.note(fmt::format(
        "the replayed log has no barrier after step {}: from here on, updates are applied as they arrive",
        loop.from));
    return reader_.reset();
  }
  if (logged->barrier > loop.to)
    throw Error(Fault::config,
                fmt::format("a replay cannot pause at step {}: the original run's next barrier is at step {}",
                            loop.to, logged->barrier),
                "use its train.steps, eval.every_steps and checkpoint.every_steps");
  barrier_.step = logged->barrier;
  replayed_hash_ = logged->hash;
  replayed_choices_ = logged->choices;
  for (const Ticket& ticket : logged->tickets) replayed_[ticket.group].push_back(ticket);
}

std::optional<Ticket> Coordinator::next_ticket(std::size_t group, bool reserve) {
  if (reader_) {
    if (replayed_[group].empty()) return std::nullopt;
    Ticket ticket = std::move(replayed_[group].front());
    replayed_[group].pop_front();
    return ticket;
  }
  // Near a barrier, all groups would wait for the reserve of a slow one.
  constexpr std::int64_t kRoundsWithoutReserve = 3;
  const std::int64_t steps_left = barrier_.step - barrier_.cursor / plan_.per_step;
  if (steps_left <= 0 || (reserve && steps_left / kRoundsWithoutReserve < plan_.period)) return std::nullopt;
  // The groups share the last, incomplete period.
  const std::int64_t rest = (barrier_.step - from_) % plan_.period;
  const std::int64_t needed = data::steps_of(barrier_.step * plan_.per_step - barrier_.cursor,
                                             plan_.groups[group].microbatches, data::Tail::wrap);
  return Ticket{group, barrier_.cursor, std::min(steps_left <= rest ? rest : plan_.period, needed)};
}

AsyncMessage Coordinator::answer(const MessageHeader& request) {
  barrier_.flags |= request.flags;
  if (request.flags != 0 && !reader_)
    barrier_.step = std::min(barrier_.step, std::max(recorded_ + 1, barrier_.cursor / plan_.per_step));
  AsyncMessage reply = AsyncMessage::of({.kind = MessageKind::tickets});
  for (std::int64_t queued = request.queued; queued < 2; ++queued) {
    const std::optional<Ticket> ticket = next_ticket(request.sender, queued > 0);
    if (!ticket) break;
    barrier_.cursor += ticket->steps * plan_.groups[request.sender].microbatches;
    reply.append(*ticket);
  }
  return reply;
}

void Coordinator::record(const AsyncMessage& report) {
  const MessageHeader header = report.header();
  const Ticket ticket = report.tickets(header.sender).front();
  if (header.staleness > plan_.staleness && !reader_)
    throw Error(Fault::internal, fmt::format("an update has staleness {}, but the bound is {}",
                                             header.staleness, plan_.staleness));
  const double now = now_s();
  ticket_s_[ticket.group] = now - std::exchange(reported_s_[ticket.group], now);
  writer_.update(ticket, header.staleness, now - began_s_);
  const auto bin = static_cast<std::size_t>(header.staleness);
  histogram_.resize(std::max(histogram_.size(), bin + 1));
  ++histogram_[bin];

  const std::int64_t microbatches = ticket.steps * plan_.groups[ticket.group].microbatches;
  completed_ += microbatches;
  pending_.staleness = std::max(pending_.staleness, header.staleness);
  if (std::isfinite(header.loss + header.gradient_norm)) {
    const auto weight = static_cast<double>(microbatches);
    pending_.weight += weight;
    pending_.loss += weight * static_cast<double>(header.loss);
    pending_.gradient_norm += weight * static_cast<double>(header.gradient_norm);
  }
  // Updates arrive in bursts, so times are averaged over a period. The last step ends at the barrier.
  const std::int64_t done = completed_ / plan_.per_step;
  if (done - recorded_ >= plan_.period && done < barrier_.step) complete_steps(done);
}

void Coordinator::complete_steps(std::int64_t done) {
  const double now = now_s();
  const double seconds = (now - std::exchange(recorded_s_, now)) / static_cast<double>(done - recorded_);
  const Pending sums = std::exchange(pending_, {});
  if (sums.weight > 0) barrier_.loss = static_cast<float>(sums.loss / sums.weight);
  const auto norm = static_cast<float>(sums.gradient_norm / std::max(sums.weight, 1.0));
  const std::scoped_lock lock(mutex_);
  for (; recorded_ < done; ++recorded_)
    steps_.push_back({recorded_, sums.staleness, barrier_.loss, norm, seconds, std::ranges::max(ticket_s_)});
}

std::vector<AsyncStep> Coordinator::take_steps() {
  const std::scoped_lock lock(mutex_);
  return std::exchange(steps_, {});
}

AsyncBarrier Coordinator::end(const AsyncLoop& loop, const std::string& hash) {
  complete_steps(barrier_.step);
  writer_.barrier(plan_, loop.from, barrier_.step, hash, loop.choices);
  if (reader_ && hash != replayed_hash_ && !std::exchange(differed_, true)) {
    const std::string cause = changed_choices(replayed_choices_, loop.choices);
    loop.note(fmt::format(
        "the replay differs from the original at step {}: {}", barrier_.step,
        cause.empty() ? "check that the settings, data, threads and processor are the same" : cause));
  }
  return barrier_;
}

}  // namespace lockstep::trainer
