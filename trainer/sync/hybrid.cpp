// Hybrid synchronisation: groups of ranks all-reduce their gradients in every step. Across groups, each
// tensor has an owner (a parameter server), which applies the groups' deltas in turn and returns the new
// values to each. Kurth et al., "Deep Learning at 15PF", SC 2017, with two differences: owners also train,
// and they serve the groups in a fixed order, so that runs are reproducible and staleness is bounded.
//
// With period 1, a delta is one optimizer step, as in the paper. With longer periods and momentum on both
// levels, this is HALoS (Kim et al., 2025) in that fixed order.
//
// With compression, groups send deltas with error feedback. An owner keeps a copy of each group's anchor, and
// replies with the compressed difference from it. Traffic within a group is exact.
//
// Terms: member (a rank within its group; members with the same index communicate across groups), owner (the
// rank that stores the newest values of some tensors), turn (groups whose deltas form one update).

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "comm/collective_plans.h"
#include "core/vector/vector.h"
#include "trainer/optim/state_range.h"
#include "trainer/sync/delta_channel.h"
#include "trainer/sync/group_steps.h"
#include "trainer/sync/hybrid.h"
#include "trainer/sync/outer_step.h"
#include "trainer/sync/rows.h"
#include "trainer/sync/wire_costs.h"

namespace lockstep::trainer {

namespace {

int divide_up(int a, int b) { return (a + b - 1) / b; }

/// The ranks of a group are consecutive, as they are on a node.
struct Places {
  int groups = 1, members = 1;
  int group = 0, member = 0;  ///< of this rank

  [[nodiscard]] std::vector<int> ranks_across() const {
    std::vector<int> ranks;
    for (int i = 0; i < groups; ++i) ranks.push_back(i * members + member);
    return ranks;
  }
};

Places places_of(int members, const comm::Collectives& ranks) {
  return {ranks.size() / members, members, ranks.rank() / members, ranks.rank() % members};
}

class Hybrid final : public GroupSteps {
 public:
  Hybrid(const Options& options, const SyncContext& site);

  [[nodiscard]] bool blocks_on_exchange() const noexcept override {
    return agrees_every() > 1 || places_.members == 1;
  }
  [[nodiscard]] std::int64_t sent_bytes() const noexcept override {
    return GroupSteps::sent_bytes() + across_->traffic().bytes;
  }
  [[nodiscard]] std::string text() const override;
  void save(StateWriter& writer) const override;
  void load(const StateReader& reader) override;
  [[nodiscard]] bool same_groups(const StateReader& reader) const override {
    return reader.has("owner") && reader.integers("owner").at(2) == places_.groups;
  }

 private:
  [[nodiscard]] const SlotLayout& layout() const { return site().step.replica.store().layout(); }
  [[nodiscard]] FlatArray make_floats(std::int64_t count) const {
    return make_array(site().step.replica.device(), Dtype::f32, count);
  }
  /// What this member's counterpart in `group` owns; and what all counterparts own together.
  [[nodiscard]] const StateRange& owned_by(int group) const { return owned_by(group, places_.member); }
  [[nodiscard]] const StateRange& owned_by(int group, int member) const {
    return parts_.begin()[member * places_.groups + group];
  }
  [[nodiscard]] FlatSpan mailbox(int group) const {
    const std::int64_t count = owned_by(places_.group).count;
    return mail_.span.part(group * count, count);
  }
  [[nodiscard]] FlatSpan part_of(const FlatArray& array, int group) const {
    return array.span.part(owned_by(group).first, owned_by(group).count);
  }
  [[nodiscard]] bool compressed() const { return !remotes_.empty(); }
  [[nodiscard]] int turns() const { return divide_up(places_.groups, together_); }
  void start_here();
  void decide(bool agrees) override {
    GroupSteps::decide(agrees);
    if (agrees)
      site().agreement.agree(site().exchange.stream(), site().options.global_microbatches, across_.get());
  }
  bool meet(const comm::StepNumbers& numbers) override;
  void compute_deltas();
  void post(bool back);
  [[nodiscard]] FlatSpan message(int owner, int group);
  void encode(int to, bool back);
  void decode(int from, bool back);
  void apply_in_turn();
  void share_in_group();

  Places places_;
  OuterRule rule_;
  int together_;  ///< groups of a turn
  std::unique_ptr<comm::Collectives> across_;
  std::vector<StateRange> parts_;  ///< by member, then by group
  FlatArray anchor_;               ///< what the group took from the owners
  FlatArray delta_;                ///< the delta, then the values that they return
  FlatArray mail_;                 ///< one copy per group of what this rank owns
  FlatArray newest_, momentum_;    ///< of what this rank owns

  /// For compression. The arrays of this rank's own group are unused.
  struct Remote {
    DeltaChannel channel;  ///< for what the counterpart in the group owns
    FlatArray residual;    ///< of the deltas sent to it
    FlatArray anchor;      ///< the group's, of what this rank owns
  };
  [[nodiscard]] Remote& remote(int group) { return remotes_[static_cast<std::size_t>(group)]; }
  std::vector<Remote> remotes_;  ///< by group; empty without compression
  bool loaded_ = false;
};

Hybrid::Hybrid(const Options& options, const SyncContext& site)
    : GroupSteps(site, site.options.sync.period),
      places_(places_of(site.options.sync.traits.replica_ranks, site.step.collectives)),
      rule_(owner_rule(options)),
      together_(divide_up(places_.groups, static_cast<int>(std::min<std::int64_t>(
                                              options.integer("staleness") + 1, places_.groups)))),
      across_(site.step.collectives.among(places_.ranks_across())),
      parts_(cut_parts(layout(), site.step.collectives.size())),
      anchor_(make_floats(values().count)),
      delta_(make_floats(values().count)),
      mail_(make_floats(owned_by(places_.group).count * places_.groups)),
      newest_(make_floats(owned_by(places_.group).count)),
      momentum_(make_floats(owned_by(places_.group).count)) {
  for (int group = 0; group < places_.groups && site.options.exchange.compression.any(); ++group)
    remotes_.push_back({DeltaChannel(site, layout_of(owned_by(group), layout()), site.step.compute),
                        make_floats(owned_by(group).count), make_floats(newest_.span.count)});
  start_here();
  site.step.compute.synchronize();
}

void Hybrid::start_here() {
  Stream& compute = site().step.compute;
  const StateRange& own = owned_by(places_.group);
  vector::cast(values(), anchor_.span, compute);
  vector::cast(values().part(own.first, own.count), newest_.span, compute);
  vector::fill(momentum_.span, 0, compute);
  for (const Remote& each : remotes_) vector::cast(newest_.span, each.anchor.span, compute);
}

bool Hybrid::meet(const comm::StepNumbers& numbers) {
  for (Remote& each : remotes_) each.channel.begin(numbers.step);
  mean().average_state();
  compute_deltas();
  post(false);
  apply_in_turn();
  post(true);
  share_in_group();
  for (const FlatSpan array : {values(), anchor_.span})
    site().step.kernels.mix(array, delta_.span, 0, site().agreement.scalars(), site().step.compute);
  site().step.replica.refresh_working(values(), site().step.compute);
  return false;  // each group has the model as it was after its own turn
}

/// delta = the group's fraction of the global batch * (anchor - values).
void Hybrid::compute_deltas() {
  Stream& compute = site().step.compute;
  vector::cast(anchor_.span, delta_.span, compute);
  vector::axpy(-1, values(), delta_.span, compute);
  vector::scale(site().options.share_of(averaged_microbatches()), delta_.span, compute);
}

/// This rank's buffer for what `group` exchanges with its counterpart in group `owner`, in either direction.
FlatSpan Hybrid::message(int owner, int group) {
  if (compressed()) return remote(owner).channel.wire(group);
  return owner == places_.group ? mailbox(group) : part_of(delta_, owner);
}

void Hybrid::encode(int to, bool back) {
  const int own = places_.group;
  if (!back) {
    remote(to).channel.encode_delta(part_of(delta_, to), remote(to).residual.span, message(to, own), own);
    return;
  }
  const FlatSpan anchor = remote(to).anchor.span;
  remote(own).channel.encode_change(mailbox(to), anchor, message(own, to), places_.groups + to);
  remote(own).channel.decode(message(own, to), anchor, mailbox(to));
  site().step.kernels.mix(anchor, mailbox(to), 0, site().agreement.scalars(), site().step.compute);
}

void Hybrid::decode(int from, bool back) {
  const int own = places_.group;
  if (back)
    remote(from).channel.decode(message(from, own), part_of(anchor_, from), part_of(delta_, from));
  else
    remote(own).channel.decode(message(own, from), {}, mailbox(from));
}

/// Sends deltas to the owners or, if `back`, new values to the groups.
void Hybrid::post(bool back) {
  std::vector<comm::Send> sends;
  std::vector<comm::Recv> receives;
  for (int i = 1; i < places_.groups; ++i) {
    const int to = (places_.group + i) % places_.groups;
    const int from = (places_.group + places_.groups - i) % places_.groups;
    const FlatSpan sent = back ? message(places_.group, to) : message(to, places_.group);
    const FlatSpan received = back ? message(from, places_.group) : message(places_.group, from);
    if (sent.count > 0 && compressed()) encode(to, back);
    if (sent.count > 0) sends.push_back({to, sent});
    if (received.count > 0) receives.push_back({from, received});
  }
  Stream& stream = site().exchange.stream();
  const Trace::Span span(site().step.trace, "communication", back ? "new values" : "movements", stream);
  const FlatSpan mine = part_of(delta_, places_.group), kept = mailbox(places_.group);
  vector::cast(back ? kept : mine, back ? mine : kept, site().step.compute);
  stream.wait(site().step.compute.record());
  across_->exchange(sends, receives, stream);
  mean().receive(*across_);
  if (!compressed()) return;
  for (const comm::Recv& receive : receives) decode(receive.from, back);
}

void Hybrid::apply_in_turn() {
  Stream& compute = site().step.compute;
  const FlatSpan work = mean().work_space(newest_.span.count, owned_by(places_.group).first);
  for (int first = 0; first < places_.groups; first += together_) {
    const int end = std::min(first + together_, places_.groups);
    for (int group = first + 1; group < end; ++group) vector::add(mailbox(group), mailbox(first), compute);
    outer_step(site().step, rule_, {newest_.span, momentum_.span, mailbox(first), work},
               site().agreement.scalars());
    for (int group = first; group < end; ++group) vector::cast(newest_.span, mailbox(group), compute);
  }
}

/// The tensors that a member's counterparts own are contiguous.
void Hybrid::share_in_group() {
  Stream& stream = site().exchange.stream();
  stream.wait(site().step.compute.record());
  for (int member = 0; member < places_.members && places_.members > 1; ++member) {
    const StateRange &first = owned_by(0, member), &last = owned_by(places_.groups - 1, member);
    const FlatSpan part = delta_.span.part(first.first, last.first + last.count - first.first);
    if (part.count > 0) group().broadcast(part, member, stream);
  }
  mean().receive(group());
}

std::string Hybrid::text() const {
  const auto bytes = static_cast<std::size_t>(values().count / places_.members) * sizeof(float);
  return "hybrid: " + std::to_string(places_.groups) + " groups of " + std::to_string(places_.members) +
         " rank(s) all-reduce their gradients in every step; every " + std::to_string(agrees_every()) +
         " step(s) each rank sends up to " + bytes_text(bytes) +
         " to parameter servers in other groups and receives the same amount; " +
         "updates have a staleness of " + std::to_string(turns() - 1) +
         (compressed() ? "; between groups, with " + message_text(site()) : "");
}

/// An owner's state belongs to its rank. With other ranks or groups, all resume from the averaged model.
void Hybrid::save(StateWriter& writer) const {
  const std::int64_t owner[] = {site().step.collectives.rank(), site().step.collectives.size(),
                                places_.groups};
  writer.integers("owner", owner);
  StateWriter anchor = writer.scope("anchor"), newest = writer.scope("newest"),
              momentum = writer.scope("momentum");
  const SlotLayout own = layout_of(owned_by(places_.group), layout());
  save_slots(anchor, layout(), anchor_.span);
  save_slots(newest, own, newest_.span);
  save_slots(momentum, own, momentum_.span);
  if (!compressed()) return;
  writer.integer("compressed", 1);
  for (int group = 0; group < places_.groups; ++group) {
    if (group == places_.group) continue;
    const Remote& other = remotes_[static_cast<std::size_t>(group)];
    StateWriter residual = writer.scope("residual"), theirs = writer.scope("anchor " + std::to_string(group));
    save_slots(residual, layout_of(owned_by(group), layout()), other.residual.span);
    save_slots(theirs, own, other.anchor.span);
  }
}

void Hybrid::load(const StateReader& reader) {
  const std::vector<std::int64_t> owner{site().step.collectives.rank(), site().step.collectives.size(),
                                        places_.groups};
  // An owner's copies must equal the groups' anchors. Unless both were saved, they keep the synchronised
  // model, which a resumed run loads before its own replica.
  if (!compressed() || !std::exchange(loaded_, true)) start_here();
  if (!reader.has("owner") || reader.integers("owner") != owner) return;
  site().step.compute.synchronize();
  const SlotLayout own = layout_of(owned_by(places_.group), layout());
  // The shared state of version 1 may lack some of them; that of the replica follows
  // (trainer/run/state_kinds.h).
  load_saved_slots(reader.scope("momentum"), own, momentum_.span);
  if (compressed() && !reader.has("compressed")) return;
  load_saved_slots(reader.scope("newest"), own, newest_.span);
  load_slots(reader.scope("anchor"), layout(), anchor_.span);
  for (int group = 0; group < std::ssize(remotes_); ++group) {
    if (group == places_.group) continue;
    load_slots(reader.scope("residual"), layout_of(owned_by(group), layout()), remote(group).residual.span);
    load_slots(reader.scope("anchor " + std::to_string(group)), own, remote(group).anchor.span);
  }
}

}  // namespace

std::unique_ptr<Synchroniser> make_synchronous_hybrid(const Options& options, const SyncContext& site) {
  return std::make_unique<Hybrid>(options, site);
}

std::int64_t owner_bytes(const WireCosts& wire, int groups, int members, std::int64_t step) {
  const std::vector<StateRange> parts = cut_parts(wire.layout(), groups * members);
  std::vector<std::int64_t> of_member(static_cast<std::size_t>(members));
  for (std::size_t i = 0; i < parts.size(); ++i)
    of_member[i / static_cast<std::size_t>(groups)] += parts[i].count;
  const auto bytes_of = [&](int group) {
    return message_bytes(wire, layout_of(parts[static_cast<std::size_t>(group)], wire.layout()), step);
  };
  std::int64_t across = bytes_of(0) * (groups - 1), elements = 0;
  for (int group = 1; group < groups; ++group) across += bytes_of(group);
  for (int member = 0; member < members; ++member)
    elements +=
        comm::broadcast_plan(0, members, member, of_member[static_cast<std::size_t>(member)]).cost().elements;
  return across + elements * std::int64_t{sizeof(float)};
}

}  // namespace lockstep::trainer
