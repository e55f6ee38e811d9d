#include "trainer/inference/next_token_model.h"

#include <algorithm>

#include "trainer/external/torch_model.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"

namespace lockstep::trainer {

NextTokenModel::NextTokenModel(const Config& config, const std::string& file, const data::LoaderSpec& spec,
                               const std::function<void(const std::string&)>& note)
    : replica_(workload_of(config)->make_replica(
          {&spec}, module_options(config, lone_device(config), 1, false), {file, note})),
      compute_(compute_stream(config, replica_.device())),
      context_(static_cast<std::size_t>(spec.input.count())),
      vocabulary_(static_cast<std::size_t>(spec.classes)),
      input_(context_),
      target_(context_),
      scores_(context_ * vocabulary_) {
  replica_.refresh_working(replica_.store().values(), *compute_);
}

std::span<const float> NextTokenModel::after(std::span<const std::int32_t> text) {
  const std::span<const std::int32_t> seen = text.last(std::min(text.size(), context_));
  // What stands behind the text does not matter: attention is causal.
  std::ranges::fill(input_, 0);
  std::ranges::copy(seen, input_.begin());
  const Shape shape{1, std::ssize(input_)};
  const Microbatch batch{.tensors = {{kInputTensor, Dtype::i32, shape, input_.data()},
                                     {kTargetTensor, Dtype::i32, shape, target_.data()}},
                         .rows = 1};
  replica_.module().feed(batch, *compute_);
  replica_.module().forward(replica_.pass(models::Mode::evaluate, replica_.store().values()), *compute_);
  replica_.module().read_output(0, scores_.data(), *compute_);
  compute_->synchronize();
  return std::span<const float>(scores_).subspan((seen.size() - 1) * vocabulary_, vocabulary_);
}

}  // namespace lockstep::trainer
