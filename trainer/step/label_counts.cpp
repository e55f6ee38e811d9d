#include "trainer/step/label_counts.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <span>

#include "core/device/event_state.h"

namespace lockstep::trainer {
namespace {

/// The rows that the loss kernels average over: class labels, or samples of which any target is present.
std::int64_t counted_rows(const data::Microbatch& batch, const data::LoaderSpec& spec, std::int64_t ignored) {
  const std::int64_t each = spec.target.count();
  if (spec.target_dtype == Dtype::i32) {
    const auto* labels = static_cast<const std::int32_t*>(batch.target);
    return batch.rows * each - std::count(labels, labels + batch.rows * each, ignored);
  }
  std::int64_t rows = 0;
  for (std::int64_t row = 0; row < batch.rows; ++row) {
    const float* targets = static_cast<const float*>(batch.target) + row * each;
    if (std::any_of(targets, targets + each, [](float target) { return !std::isnan(target); })) ++rows;
  }
  return rows;
}

float label_weight(std::int64_t own, std::int64_t total, std::int64_t microbatches) {
  return own == 0 ? 0
                  : static_cast<float>(static_cast<double>(own * microbatches) / static_cast<double>(total));
}

}  // namespace

LabelCounts::LabelCounts(const StepOptions& options, const Synchroniser& rule)
    : options_(options), rule_(rule), stream_(make_stream(Device{}, {.name = "label counts"})) {
  const int members = options.sync.traits.replica_ranks;
  if (members < 2) return;
  std::vector<int> ranks(static_cast<std::size_t>(members));
  std::iota(ranks.begin(), ranks.end(), options.mask.host->rank() / members * members);
  group_ = options.mask.host->among(ranks);
}

bool LabelCounts::reports_globally(std::int64_t step) const {
  return options_.sync.traits.local() && rule_.agrees_in(step);
}

void LabelCounts::start(std::int64_t step, data::Loader& loader) {
  const std::int64_t ahead = std::ssize(pending_) * options_.microbatches;
  Count& count = pending_.emplace_back();
  count.step = step;
  for (std::int64_t j = 0; j < options_.microbatches; ++j) {
    const data::Microbatch* batch = loader.peek(ahead + j);
    count.own.push_back(batch == nullptr ? 0
                                         : counted_rows(*batch, loader.spec(), options_.mask.ignore_index));
  }
  count.replica = count.global = std::reduce(count.own.begin(), count.own.end());
  comm::Collectives* replica = options_.sync.traits.local() ? group_.get() : options_.mask.host;
  if (replica != nullptr) replica->sum(flat(std::span(&count.replica, 1)), *stream_);
  if (reports_globally(step)) options_.mask.host->sum(flat(std::span(&count.global, 1)), *stream_);
  count.reduced = stream_->record();
}

std::vector<LossWeight> LabelCounts::weights(std::int64_t step, data::Loader& loader) {
  if (!pending_.empty() && pending_.front().step != step) {  // steps are repeated after a skipped one
    stream_->synchronize();
    pending_.clear();
  }
  while (std::ssize(pending_) <= options_.sync.traits.lead) start(step + std::ssize(pending_), loader);
  const Count& count = pending_.front();
  count.reduced.wait();
  if (count.reduced.state()->failure()) stream_->synchronize();
  std::vector<LossWeight> weights;
  for (const std::int64_t own : count.own) {
    const float gradient = label_weight(own, count.replica, rule_.averaged_microbatches());
    weights.push_back({gradient, reports_globally(step)
                                     ? label_weight(own, count.global, options_.global_microbatches)
                                     : gradient});
  }
  pending_.pop_front();
  return weights;
}

}  // namespace lockstep::trainer
