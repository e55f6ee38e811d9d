#include "trainer/step/label_counts.h"

#include <algorithm>
#include <numeric>
#include <span>

#include "core/device/event_state.h"

namespace lockstep::trainer {
namespace {

float label_weight(std::int64_t own, std::int64_t total, std::int64_t microbatches) {
  return own == 0 ? 0
                  : static_cast<float>(static_cast<double>(own * microbatches) / static_cast<double>(total));
}

}  // namespace

LabelCounts::LabelCounts(const models::Module& module, const StepOptions& options, const Synchroniser& rule)
    : module_(module),
      options_(options),
      rule_(rule),
      stream_(make_stream(Device{}, {.name = "label counts"})) {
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
  count.replica.resize(module_.spec().heads.size());
  for (std::int64_t j = 0; j < options_.microbatches; ++j) {
    const Microbatch* batch = loader.peek(ahead + j);
    for (std::size_t head = 0; head < count.replica.size(); ++head)
      count.replica[head] +=
          count.own.emplace_back(batch == nullptr ? 0 : module_.count_labels(head, *batch));
  }
  count.global = count.replica;
  comm::Collectives* replica = options_.sync.traits.local() ? group_.get() : options_.mask.host;
  if (replica != nullptr) replica->sum(flat(std::span(count.replica)), *stream_);
  if (reports_globally(step)) options_.mask.host->sum(flat(std::span(count.global)), *stream_);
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
    const std::size_t head = weights.size() % count.replica.size();
    const float gradient = label_weight(own, count.replica[head], rule_.averaged_microbatches());
    weights.push_back({gradient, reports_globally(step)
                                     ? label_weight(own, count.global[head], options_.global_microbatches)
                                     : gradient});
  }
  pending_.pop_front();
  return weights;
}

}  // namespace lockstep::trainer
