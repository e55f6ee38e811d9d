// Next-token inference with a language model.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/loader/loader.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

class NextTokenModel {
 public:
  /// Loads the weights in `file`; `note` receives notes on how they were adapted. Throws Fault::checkpoint if
  /// they belong to a different model.
  NextTokenModel(const Config& config, const std::string& file, const data::LoaderSpec& spec,
                 const std::function<void(const std::string&)>& note);

  /// The next-token logits over the vocabulary. A text longer than the context is truncated on the left. The
  /// result is valid until the next call.
  [[nodiscard]] std::span<const float> after(std::span<const std::int32_t> text);

 private:
  Replica replica_;
  std::unique_ptr<Stream> compute_;
  std::size_t context_, vocabulary_;
  std::vector<std::int32_t> input_, target_;
  std::vector<float> scores_;
};

}  // namespace lockstep::trainer
