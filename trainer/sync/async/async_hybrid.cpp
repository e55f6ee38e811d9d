// Asynchronous `hybrid`, after Kurth et al., "Deep Learning at 15PF", SC 2017: ranks all-reduce within their
// group, and groups exchange updates with parameter servers without waiting for each other. See protocol.h
// for the terms. Servers exist only between barriers; at a barrier their state is gathered on all ranks.
#include <algorithm>
#include <atomic>
#include <deque>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "comm/collectives.h"
#include "core/hash.h"
#include "core/system/host_clock.h"
#include "core/system/path_text.h"
#include "core/vector/vector.h"
#include "trainer/sync/async/async_plan.h"
#include "trainer/sync/async/server_client.h"
#include "trainer/sync/async/service_thread.h"
#include "trainer/sync/group_steps.h"
#include "trainer/sync/hybrid.h"
#include "trainer/sync/model_copy.h"

namespace lockstep::trainer {

namespace {

template <class T>
std::vector<T> from_first_rank(const std::vector<T>& values, comm::Control& ranks) {
  if (ranks.size() == 1) return values;
  const std::string bytes =
      ranks.broadcast({reinterpret_cast<const char*>(values.data()), values.size() * sizeof(T)});
  std::vector<T> received(bytes.size() / sizeof(T));
  bytes.copy(reinterpret_cast<char*>(received.data()), bytes.size());
  return received;
}

class AsyncHybrid final : public GroupSteps, public AsynchronousRule {
 public:
  explicit AsyncHybrid(const SyncContext& site);

  [[nodiscard]] AsynchronousRule* asynchronous() noexcept override { return this; }
  [[nodiscard]] bool blocks_on_exchange() const noexcept override { return false; }
  [[nodiscard]] std::int64_t sent_bytes() const noexcept override {
    return GroupSteps::sent_bytes() + mailbox_->sent_bytes() - barrier_bytes_;
  }
  [[nodiscard]] std::int64_t local_steps() const noexcept override { return local_steps_; }
  [[nodiscard]] const std::vector<std::int64_t>& staleness_histogram() const noexcept override {
    return histogram_;
  }
  [[nodiscard]] std::string text() const override;
  AsyncBarrier run(const AsyncLoop& loop) override;
  void average_replicas() override;
  void save(StateWriter& writer) const override;
  std::int64_t save_alone(StateWriter& writer, std::int64_t steps) const override;
  void load(const StateReader& reader) override;
  [[nodiscard]] bool same_groups(const StateReader& reader) const override {
    return reader.has("group_ends") &&
           std::ranges::equal(reader.integers("group_ends"), site().options.sync.traits.replica_ends);
  }

 private:
  bool meet(const comm::StepNumbers& /*numbers*/) override { return false; }
  [[nodiscard]] const SlotLayout& layout() const { return site().step.replica.store().layout(); }
  [[nodiscard]] bool trains() const noexcept { return group_index_ < plan_.groups.size(); }
  [[nodiscard]] std::unique_ptr<comm::Collectives> host_ranks() const {
    return comm::make_collectives(site().options.sync.world->transport(plan_.reply_deadline_s()),
                                  comm::low_latency_schedule());
  }
  /// The index of this rank's first microbatch in a local step of `ticket`.
  [[nodiscard]] std::int64_t first_of(const Ticket& ticket, std::int64_t local_step) const {
    return ticket.first + local_step * averaged_microbatches() + offset_;
  }
  void work(const AsyncLoop& loop, ServiceThread& service);
  [[nodiscard]] MessageHeader compute(const Ticket& ticket, const AsyncLoop& loop);
  [[nodiscard]] AsyncMessage exchange(Ticket* finished, MessageHeader report, ServiceThread& service);
  /// Call before the replica receives an update from microbatches below `end`.
  void use_up_to(std::int64_t end) { used_end_ = std::max(used_end_.load(), end); }
  void take_values(FlatSpan received);
  void share_values();
  void log_steps(const AsyncLoop& loop);
  void gather(const ParameterServer* server);

  AsyncPlan plan_;
  std::unique_ptr<comm::Mailbox> mailbox_;
  comm::Control all_, members_;
  std::size_t group_index_ = 0;     ///< the number of groups on a dedicated server
  std::int64_t offset_ = 0;         ///< of this rank's microbatches in its group's batch
  FlatArray momentum_;              ///< of the servers; empty without momentum
  FlatArray unsent_;                ///< on leaders: the error-feedback residual
  bool averaged_ = false;           ///< the state is common to all ranks, and so has no residual
  std::int64_t ahead_ = 0;          ///< microbatches used beyond the last barrier
  std::int64_t local_steps_ = -1;   ///< -1: starts at the run's step
  std::int64_t flags_ = 0;          ///< for the next request
  std::int64_t barrier_bytes_ = 0;  ///< like evaluation, they count towards no step
  double waited_s_ = 0;
  Receipt group_receipt_;
  /// For save_alone(): the replica holds no update from microbatches from `used_end_` on.
  std::atomic<std::int64_t> used_end_{0}, next_barrier_{0};
  std::deque<Ticket> queue_;
  std::vector<std::int64_t> histogram_;
  std::unique_ptr<Coordinator> coordinator_;  ///< on rank 0
  std::unique_ptr<ServerClient> client_;      ///< on leaders, between barriers
};

AsyncHybrid::AsyncHybrid(const SyncContext& site)
    : GroupSteps(site, 1),
      plan_(plan_asynchronous(site.options, layout())),
      mailbox_(site.options.sync.world->mailbox(plan_.deadline_s)),
      all_(host_ranks()),
      members_(host_ranks()->among(site.options.sync.traits.replica_of(all_.rank()))),
      group_receipt_(site.step, site.agreement.scalars()) {
  const std::vector<int>& ends = site.options.sync.traits.replica_ends;
  group_index_ = static_cast<std::size_t>(std::ranges::upper_bound(ends, all_.rank()) - ends.begin());
  for (int rank = all_.rank() - members_.rank(); rank < all_.rank(); ++rank)
    offset_ += data::shard_of(rank, ends.back(), plan_.per_step).count;
  if (plan_.outer.momentum > 0) momentum_ = make_values(site);
  if (trains() && members_.rank() == 0) unsent_ = make_values(site);
}

AsyncBarrier AsyncHybrid::run(const AsyncLoop& loop) {
  if (local_steps_ < 0) local_steps_ = loop.from;
  averaged_ = false;
  next_barrier_ = loop.to;
  use_up_to(loop.from * plan_.per_step + ahead_);
  all_.run_on_all([&] {
    if (all_.rank() != 0) return;
    if (!coordinator_)
      coordinator_ = std::make_unique<Coordinator>(
          plan_, loop, expand_path(site().options.sync.settings.text("replay")), histogram_);
    coordinator_->begin(loop, loop.from * plan_.per_step + ahead_);
  });
  site().step.compute.synchronize();
  std::unique_ptr<ParameterServer> server;
  for (std::size_t i = 0; i < plan_.servers.size(); ++i)
    if (plan_.servers[i].rank == all_.rank())
      server = std::make_unique<ParameterServer>(plan_, i, layout(), values(), momentum_.span);
  ServiceThread service(plan_, *mailbox_, server.get(), coordinator_.get(),
                        [&] { return !trains() && loop.wants_stop(); });
  if (trains()) work(loop, service);
  service.join();
  gather(server.get());

  AsyncBarrier barrier;
  if (coordinator_)
    barrier = coordinator_->end(loop, hash_text(site().step.replica.store().parameter_hash()));
  barrier = from_first_rank(std::vector{barrier}, all_).front();
  log_steps(loop);
  ahead_ = barrier.cursor - barrier.step * plan_.per_step;
  skipped();  // marks the replicas as different, also on ranks that took no step
  return barrier;
}

void AsyncHybrid::work(const AsyncLoop& loop, ServiceThread& service) {
  const auto enqueue = [&](AsyncMessage message) {
    message.words.push_back(used_end_);  // of the leader's values, which the members receive next
    message.words = from_first_rank(message.words, members_);
    use_up_to(message.words.back());
    message.words.pop_back();
    for (Ticket& ticket : message.tickets(group_index_)) {
      for (std::int64_t i = 0; i < ticket.steps; ++i)
        loop.loader.append(first_of(ticket, i), site().options.microbatches);
      queue_.push_back(std::move(ticket));
    }
  };
  if (members_.rank() == 0)
    site().model.exclusively([&] {
      client_ = std::make_unique<ServerClient>(plan_, layout(), values(), unsent_.span, site().step.compute);
    });
  if (plan_.compression.any()) share_values();
  loop.loader.clear();
  enqueue(exchange(nullptr, {}, service));
  while (!queue_.empty()) {
    Ticket ticket = std::move(queue_.front());
    queue_.pop_front();
    const MessageHeader report = compute(ticket, loop);
    const double began_s = now_s();
    enqueue(exchange(&ticket, report, service));
    share_values();
    waited_s_ += now_s() - began_s;
    log_steps(loop);
  }
  if (!client_) return;
  const AsyncMessage leave = AsyncMessage::of({.kind = MessageKind::leave, .sender = group_index_});
  mailbox_->send(0, kServicePort, leave.words);
  for (const AsyncPlan::Server& server : plan_.servers)
    if (server.rank != 0) mailbox_->send(server.rank, kServicePort, leave.words);
}

MessageHeader AsyncHybrid::compute(const Ticket& ticket, const AsyncLoop& loop) {
  MessageHeader report{.kind = MessageKind::report, .sender = group_index_};
  for (std::int64_t i = 0; i < ticket.steps; ++i, ++local_steps_) {
    const std::int64_t first = first_of(ticket, i);
    use_up_to(first - offset_ + averaged_microbatches());
    const StepResult result = loop.local_step((first - offset_) / plan_.per_step, first);
    flags_ |= (result.stop ? kWantsStop : 0) | (result.save ? kWantsSave : 0) |
              (result.skipped ? kSawNonfinite : 0);
    report.loss += result.loss / static_cast<float>(ticket.steps);
    report.gradient_norm += result.gradient_norm / static_cast<float>(ticket.steps);
  }
  return report;
}

/// On a leader: pushes the update of `finished`, if any, and fetches tickets in the same round trip.
AsyncMessage AsyncHybrid::exchange(Ticket* finished, MessageHeader report, ServiceThread& service) {
  AsyncMessage tickets = AsyncMessage::of({});
  if (!client_) return tickets;
  const Trace::Span span(site().step.trace, "communication", "parameter servers", site().step.compute);
  const MessageHeader request{.kind = MessageKind::request,
                              .sender = group_index_,
                              .flags = std::exchange(flags_, 0),
                              .queued = std::ssize(queue_)};
  mailbox_->send(0, kServicePort, AsyncMessage::of(request).words);
  comm::Mailbox::Wait wait{
      "a request to the parameter servers", {0}, plan_.reply_deadline_s(), [&] { return service.ended(); }};
  if (finished != nullptr) {
    site().model.exclusively([&] { client_->push(*finished, values(), *mailbox_); });
    finished->versions.resize(plan_.servers.size());
    for (const AsyncPlan::Server& server : plan_.servers) wait.peers.push_back(server.rank);
  }
  while (!wait.peers.empty()) {
    std::optional<comm::Mail> mail = mailbox_->receive(kLeaderPort, wait);
    if (!mail) {
      service.join();  // throws: it cannot end normally before this group has left
      continue;
    }
    wait.peers.erase(std::ranges::find(wait.peers, mail->from));
    AsyncMessage reply{std::move(mail->words)};
    const MessageHeader header = reply.header();
    if (finished == nullptr || header.kind == MessageKind::tickets) {
      tickets = std::move(reply);
      continue;
    }
    use_up_to(header.end);
    site().model.exclusively([&] { client_->pull(reply, values()); });
    finished->versions[header.sender] = header.version;
    report.staleness = std::max(report.staleness, header.staleness);
    flags_ |= header.flags;
  }
  if (finished == nullptr) return tickets;
  AsyncMessage message = AsyncMessage::of(report);
  message.append(*finished);
  mailbox_->send(0, kServicePort, std::move(message.words));
  return tickets;
}

/// Collectives never write to the replica itself, so that it stays valid if one fails.
void AsyncHybrid::take_values(FlatSpan received) {
  site().model.exclusively([&] {
    site().step.kernels.mix(values(), received, 0, site().agreement.scalars(), site().step.compute);
  });
}

void AsyncHybrid::share_values() {
  if (members_.size() > 1) {
    Stream &compute = site().step.compute, &communication = site().exchange.stream();
    const FlatSpan shared = mean().work_space(values().count);
    if (client_) vector::cast(values(), shared, compute);
    communication.wait(compute.record());
    group().broadcast(shared, 0, communication);
    group_receipt_.request(group(), communication);
    site().model.receive(group_receipt_, communication);
    if (!client_) take_values(shared);
    communication.synchronize();
  }
  site().step.replica.refresh_working(values(), site().step.compute);
}

void AsyncHybrid::log_steps(const AsyncLoop& loop) {
  if (!coordinator_) return;
  if (const std::vector<AsyncStep> steps = coordinator_->take_steps(); !steps.empty())
    loop.log_steps(steps, std::exchange(waited_s_, 0));
}

void AsyncHybrid::gather(const ParameterServer* server) {
  use_up_to(static_cast<std::int64_t>(all_.maximum(static_cast<double>(used_end_))));  // the longer deadline
  const FlatSpan gathered = mean().work_space(values().count);
  Stream &compute = site().step.compute, &communication = site().exchange.stream();
  for (const FlatSpan array : {gathered, momentum_.span})
    if (array.count > 0) vector::fill(array, 0, compute);
  compute.synchronize();
  const std::int64_t sent = site().step.collectives.traffic().bytes;
  if (server != nullptr) server->store(gathered, momentum_.span);
  if (client_) std::exchange(client_, nullptr)->undo_look_ahead(gathered, momentum_.span);
  for (const FlatSpan array : {gathered, momentum_.span})
    for (const comm::Bucket& bucket : site().exchange.buckets())
      if (array.count > 0)
        site().step.collectives.sum(array.part(bucket.range.first, bucket.range.count), communication,
                                    bucket.index);
  mean().receive(site().step.collectives);
  take_values(gathered);
  communication.synchronize();
  barrier_bytes_ += site().step.collectives.traffic().bytes - sent;
  site().step.replica.refresh_working(values(), compute);
  compute.synchronize();
}

/// The parameters are identical already. Everything else is weighted by the samples that a rank has seen.
void AsyncHybrid::average_replicas() {
  const double seen = trains() ? static_cast<double>(local_steps_ * site().options.microbatches) : 0;
  const double total = all_.sum(seen);
  mean().set_share(static_cast<float>(seen / total));
  local_steps_ = static_cast<std::int64_t>(total) / plan_.per_step;
  mean().average_state();
  mean().average(site().model.ema().values());
  mean().average_state(site().model.ema().state());
  mean().average_optimizer();
  averaged_ = true;
}

std::string AsyncHybrid::text() const {
  std::string text = fmt::format(
      "hybrid: {} asynchronous group(s) push an update to {} parameter server(s) after every {} local "
      "step(s); staleness bound {}",
      plan_.groups.size(), plan_.servers.size(), plan_.period, plan_.staleness);
  if (plan_.look_ahead > 0) text += fmt::format("; momentum look-ahead {:.3g}", plan_.look_ahead);
  if (!plan_.outer.neutral())
    text += fmt::format("; server momentum {:.3g} and learning rate {:.3g}", plan_.outer.momentum,
                        plan_.outer.rate);
  return text;
}

void AsyncHybrid::save(StateWriter& writer) const {
  const std::vector<int>& ends = site().options.sync.traits.replica_ends;
  writer.integers("group_ends", std::vector<std::int64_t>(ends.begin(), ends.end()));
  writer.integer("local_steps", local_steps_);
  writer.integer("ahead", ahead_);
  writer.integer("per_step", plan_.per_step);
  if (!histogram_.empty()) writer.integers("staleness", histogram_);
  StateWriter momentum = writer.scope("server_momentum");
  if (momentum_.span.count > 0) save_slots(momentum, layout(), momentum_.span);
  StateWriter residual = writer.scope("unsent");
  if (!averaged_ && plan_.compression.any() && unsent_.span.count > 0)
    save_slots(residual, layout(), unsent_.span);
}

/// The run resumes after the last microbatch in the replica, so none is used twice. Earlier tickets that were
/// in flight or in reserve are dropped.
std::int64_t AsyncHybrid::save_alone(StateWriter& writer, std::int64_t /*steps*/) const {
  const std::int64_t end = used_end_, step = std::min(end / plan_.per_step, next_barrier_.load());
  writer.integer("ahead", end - step * plan_.per_step);
  writer.integer("per_step", plan_.per_step);
  return step;
}

void AsyncHybrid::load(const StateReader& reader) {
  if (!reader.has("ahead")) return;
  // Rounds up if the microbatch size has changed, so that no sample is used twice.
  ahead_ =
      data::steps_of(reader.integer("ahead") * plan_.per_step, reader.integer("per_step"), data::Tail::wrap);
  if (reader.has("local_steps")) local_steps_ = reader.integer("local_steps");
  if (reader.has("staleness")) histogram_ = reader.integers("staleness");
  if (momentum_.span.count > 0) load_saved_slots(reader.scope("server_momentum"), layout(), momentum_.span);
  if (unsent_.span.count > 0) load_saved_slots(reader.scope("unsent"), layout(), unsent_.span);
  averaged_ = false;
}

}  // namespace

std::unique_ptr<Synchroniser> make_asynchronous_hybrid(const SyncContext& site) {
  return std::make_unique<AsyncHybrid>(site);
}

}  // namespace lockstep::trainer
