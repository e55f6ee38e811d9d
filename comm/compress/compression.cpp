#include <algorithm>
#include <set>

#include "comm/compress/compression_entry.h"
#include "comm/compress/own.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/compress/rules.h"
#include "comm/note.h"
#include "core/error.h"
#include "core/system/host_clock.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

std::int64_t warm_up_steps(Start start, const CompressionOptions& options) {
  if (start == Start::custom) return 0;
  if (options.exact_steps != kExactStart) return options.exact_steps;
  if (start == Start::at_once) return 0;
  return std::max<std::int64_t>(options.steps / kExactPart, start == Start::measured ? 1 : 0);
}

/// A plan has no collectives, and assumes one node.
Topology placement_of(const Collectives* collectives, int ranks) {
  return collectives == nullptr ? Topology(ranks) : collectives->topology();
}

}  // namespace

Compression::Compression(const SlotLayout& layout, std::span<const Bucket> buckets, Collectives& collectives,
                         Device device, const CompressionOptions& options)
    : layout_(layout),
      collectives_(&collectives),
      rank_(collectives.rank()),
      ranks_(collectives.size()),
      options_(options) {
  add_buckets(buckets, device);
}

Compression::Compression(const SlotLayout& layout, std::span<const Bucket> buckets, int ranks,
                         const CompressionOptions& options)
    : layout_(layout), ranks_(ranks), options_(options) {
  add_buckets(buckets, Device{});
}

void Compression::add_buckets(std::span<const Bucket> buckets, Device device) {
  if (options_.point_to_point) find_message_start();
  if (!any()) return;
  accepted_ = std::make_shared<FlatArray>(make_array(device, Dtype::i32, 1));
  nonfinite_ = make_array(device, Dtype::i64, 1);
  const SlotRules rules(options_);
  std::int64_t largest = 0;
  for (const Bucket& bucket : buckets) {
    auto entry = std::make_shared<Entry>();
    const auto slots =
        layout_.slots().subspan(static_cast<std::size_t>(bucket.first_slot),
                                static_cast<std::size_t>(bucket.last_slot - bucket.first_slot));
    for (const auto& [name, members] : rules.deal(slots)) add_group(*entry, bucket, name, members, device);
    for (const auto& group : entry->groups) largest = std::max(largest, group->group().count);
    entries_.push_back(std::move(entry));
  }
  scratch_ = make_array(device, Dtype::f32, 2 * largest);
  find_momentum();
  find_start();
}

/// Momentum is a matter of the whole model: where one compressor carries it, all must, and exact sums too.
void Compression::find_momentum() {
  std::set<MomentumKind> kinds;
  for (const auto& entry : entries_) {
    for (const auto& group : entry->groups) kinds.insert(group->momentum());
  }
  if (kinds.size() > 1) {
    throw Error(Fault::config,
                "compressors that apply momentum themselves cannot be combined with compressors that do not",
                "with dgc or onebit_adam, use only 'none' in compress.rules; with sign_vote or ef_sign, set "
                "their momentum setting to false");
  }
  if (kinds.empty() || *kinds.begin() == MomentumKind::none) return;
  momentum_ = *kinds.begin();
  for (const auto& entry : entries_) {
    if (const std::int64_t count = entry->exact_values.span.count; count > 0)
      entry->exact_momentum = RevertibleState(accepted_, Dtype::f32, count);
  }
}

/// Gives all compressors the longest warm-up that add_group() has seen: a step is exact for all or for none.
void Compression::find_start() {
  options_.exact_steps = exact_steps_;
  exact_steps_ += exact_from();
  for (const auto& entry : entries_) {
    for (const auto& group : entry->groups) group->begin_with(exact_steps_);
  }
}

/// Creates each compressor for a small matrix and a single sender, which also checks its settings.
void Compression::find_message_start() {
  const SlotLayout matrix({{"matrix", Shape{kSlotAlignment, kSlotAlignment}}});
  collectives_ = nullptr;
  rank_ = 0;
  ranks_ = 1;
  accepted_ = std::make_shared<FlatArray>(make_array(Device{}, Dtype::i32, 1));
  Entry& entry = *entries_.emplace_back(std::make_shared<Entry>());
  for (const std::string& name : SlotRules(options_).names())
    add_group(entry, {}, name, {matrix.slots().data()}, Device{});
  find_start();
  entries_.clear();
}

/// Slots that one compressor sends, or exact ones.
void Compression::add_group(Entry& entry, const Bucket& bucket, const std::string& name,
                            const std::vector<const Slot*>& slots, Device device) {
  if (name == "none") {
    entry.exact = slots;
    std::int64_t count = 0;
    for (const Slot* slot : slots) count += slot->stored_count;
    entry.exact_values = make_array(device, Dtype::f32, count);
    return;
  }
  const Topology topology = placement_of(collectives_, ranks_);
  const CompressorContext context{.group = make_group(bucket.index, slots, options_.alignment),
                                  .rank = rank_,
                                  .ranks = ranks_,
                                  .device = device,
                                  .seed = options_.seed,
                                  .momentum = options_.momentum,
                                  .residual_decay = options_.residual_decay,
                                  .accepted = accepted_,
                                  .mapped = collectives_ == nullptr ? nullptr : collectives_->mapped_memory(),
                                  .period = options_.period,
                                  .algorithm = payload_algorithm(options_.algorithm.get(), topology),
                                  .topology = topology,
                                  .of_deltas = options_.of_deltas};
  const auto& row = compressor_row(name);
  const Options settings = options_.settings ? options_.settings(name) : Options::of(row.settings);
  auto compressor = row.make(settings, context);
  const bool largest = entry.groups.empty() || context.group.count > entry.groups.front()->group().count;
  if (largest) entry.report.compressor = name;
  exact_steps_ = std::max(exact_steps_, warm_up_steps(row.traits.start, options_));
  if (compressor->bursts()) bursting_.insert(name);
  entry.report.bucket = bucket.index;
  entry.report.dense_bytes = bucket.range.count * static_cast<std::int64_t>(sizeof(float));
  entry.groups.insert(largest ? entry.groups.begin() : entry.groups.end(), std::move(compressor));
}

std::int64_t Compression::exact_from() const noexcept {
  const bool keeps_second_moment =
      momentum_ == MomentumKind::refreshed || options_.momentum.kind == MomentumKind::frozen;
  return keeps_second_moment ? options_.exact_from : 0;
}

bool Compression::starts_exactly(std::int64_t step) const noexcept {
  return momentum_ == MomentumKind::none && step < exact_steps_;
}

/// As the compressors with momentum have it.
bool Compression::is_exact(std::int64_t step) const noexcept {
  return step < exact_steps_ || (momentum_ == MomentumKind::refreshed && refreshes(step - exact_steps_));
}

bool Compression::samples(std::int64_t step) const noexcept {
  return options_.sample_every > 0 && (step + 1) % options_.sample_every == 0;
}

bool Compression::plain() const noexcept {
  return std::all_of(entries_.begin(), entries_.end(), [](const auto& entry) {
    return std::all_of(entry->groups.begin(), entry->groups.end(),
                       [](const auto& group) { return group->plain(); });
  });
}

/// The first step that is not exact may still make its memory.
bool Compression::plain_in(std::int64_t step) const noexcept {
  if (!any()) return true;
  return plain() && !samples(step) && (exact_steps_ == 0 || step > exact_steps_);
}

void Compression::begin(const StepNumbers& numbers, Stream& stream) {
  if (!any()) return;
  numbers_ = numbers;
  vector::fill(nonfinite_.span, 0, stream);
}

bool Compression::exchange(const Bucket& bucket, FlatSpan gradients, Stream& stream) {
  if (!any()) return false;
  const auto shared = entries_[static_cast<std::size_t>(bucket.index)];
  Entry& entry = *shared;
  if (starts_exactly(numbers_.step)) return false;
  if (entry.groups.empty() && momentum_ == MomentumKind::none) return false;
  note(stream, [this, &entry] {
    entry.began_s = now_s();
    entry.report.times = {};
    entry.report.sample = nullptr;
    entry.traffic_before = collectives_->traffic().bytes;
  });
  const bool sampled = !entry.groups.empty() && samples(numbers_.step);
  if (sampled) {
    entry.sample.take(entry.groups.front()->group(), gradients, *collectives_, stream);
    // The sample is a measurement: its bytes are not the exchange's.
    note(stream, [this, &entry] { entry.traffic_before = collectives_->traffic().bytes; });
  }
  sum_exact(entry, bucket.index, gradients, stream);
  for (const auto& group : entry.groups)
    group->exchange(gradients, scratch_.span, numbers_, nonfinite_.span, *collectives_, stream);
  if (sampled) judge_sample(entry, gradients, stream);
  note(stream, [this, &entry] { finish_report(entry); });
  return true;
}

void Compression::judge_sample(Entry& entry, FlatSpan gradients, Stream& stream) {
  std::vector<FlatSpan> residuals;
  for (const auto& group : entry.groups) {
    if (group->latest_residual().count > 0) residuals.push_back(group->latest_residual());
  }
  note(stream,
       [&entry, sample = entry.sample.judge(gradients, residuals, stream)] { entry.report.sample = sample; });
}

void Compression::finish_report(Entry& entry) const {
  entry.ended_s = now_s();
  entry.report.wire_bytes = collectives_->traffic().bytes - entry.traffic_before;
  if (nonfinite_.span.device.kind != DeviceKind::cpu) return;
  for (const auto& group : entry.groups) {
    const PhaseTimes times = group->times();
    entry.report.times.encode_s += times.encode_s;
    entry.report.times.wire_s += times.wire_s;
    entry.report.times.decode_s += times.decode_s;
  }
}

/// Small slots travel together, so that they cost one message where each would cost its own.
void Compression::sum_exact(Entry& entry, int bucket, FlatSpan gradients, Stream& stream) {
  const Kernels& kernels = compress_kernels(stream.device());
  const FlatSpan values = entry.exact_values.span;
  const auto copy = [&](bool in) {
    std::int64_t at = 0;
    for (const Slot* slot : entry.exact) {
      const FlatSpan own = gradients.part(slot->offset, slot->stored_count);
      const FlatSpan packed = values.part(at, slot->stored_count);
      kernels.scaled(in ? own : packed, in ? packed : own, 1, {}, stream);
      at += slot->stored_count;
    }
  };
  if (values.count == 0) return;
  copy(true);
  collectives_->sum(values, stream, bucket);
  if (momentum_ != MomentumKind::none) give_momentum(entry, stream);
  copy(false);
}

/// As the compressors do it for their slots.
void Compression::give_momentum(Entry& entry, Stream& stream) {
  entry.exact_momentum.commit_or_restore(stream);
  const FlatSpan u = entry.exact_momentum.current();
  const FlatSpan g = entry.exact_values.span;
  const float m = options_.momentum.share;
  vector::scale(m, u, stream);
  const bool heavy_ball = momentum_ == MomentumKind::heavy_ball;
  vector::axpy(heavy_ball ? 1.0f : 1 - m, g, u, stream);
  if (!heavy_ball && is_exact(numbers_.step)) return;
  if (heavy_ball && options_.momentum.nesterov) {
    vector::axpy(m, u, g, stream);
  } else {
    vector::cast(u, g, stream);
  }
}

void Compression::accept_unless(const std::int32_t* skip, Stream& stream) {
  if (any()) compress_kernels(stream.device()).accept(skip, accepted_->span, stream);
}

void Compression::accept_unless(const std::int32_t* skip, std::span<const int> buckets, Stream& stream) {
  if (!any()) return;
  accept_unless(skip, stream);
  for (const int bucket : buckets) {
    Entry& entry = *entries_[static_cast<std::size_t>(bucket)];
    entry.exact_momentum.commit_or_restore(stream);
    for (const auto& group : entry.groups) group->commit_or_restore(stream);
  }
}

void Compression::waited_from(double began_s) {
  for (const auto& entry : entries_)
    entry->report.exposed_s = std::max(0.0, entry->ended_s - std::max(began_s, entry->began_s));
}

std::vector<BucketReport> Compression::reports(std::int64_t step) const {
  std::vector<BucketReport> reports;
  if (starts_exactly(step)) return reports;
  for (const auto& entry : entries_) {
    if (!entry->groups.empty()) reports.push_back(entry->report);
  }
  return reports;
}

std::optional<std::int64_t> Compression::stated_bytes(const Bucket& bucket, const Schedule& schedule,
                                                      std::int64_t step) const {
  if (!any()) return std::nullopt;
  const Entry& entry = *entries_[static_cast<std::size_t>(bucket.index)];
  if (starts_exactly(step)) return std::nullopt;
  if (entry.groups.empty() && momentum_ == MomentumKind::none) return std::nullopt;
  const Cost exact =
      schedule.stated_cost(rank_, placement_of(collectives_, ranks_), entry.exact_values.span.count);
  std::int64_t bytes = exact.elements * static_cast<std::int64_t>(sizeof(float));
  for (const auto& group : entry.groups) bytes += group->stated_bytes(schedule, step);
  return bytes;
}

std::int64_t Compression::sample_bytes(const Bucket& bucket, const Schedule& schedule,
                                       std::int64_t step) const {
  if (!any() || starts_exactly(step) || !samples(step)) return 0;
  if (entries_[static_cast<std::size_t>(bucket.index)]->groups.empty()) return 0;
  return schedule.stated_cost(rank_, placement_of(collectives_, ranks_), kSample).elements *
         static_cast<std::int64_t>(sizeof(float));
}

}  // namespace lockstep::comm
