// A language model that scores what follows a text.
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
  /// With the weights in `file`; `note` is told what was made of them. Throws Fault::checkpoint for those of
  /// another model.
  NextTokenModel(const Config& config, const std::string& file, const data::LoaderSpec& spec,
                 const std::function<void(const std::string&)>& note);

  /// The score of each token of the vocabulary to be the next. Of a text beyond the context the end counts.
  /// Lent until the next call.
  [[nodiscard]] std::span<const float> after(std::span<const std::int32_t> text);

 private:
  Replica replica_;
  std::unique_ptr<Stream> compute_;
  std::size_t context_, vocabulary_;
  std::vector<std::int32_t> input_, target_;
  std::vector<float> scores_;
};

}  // namespace lockstep::trainer
