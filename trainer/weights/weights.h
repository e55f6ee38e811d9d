// Loads and exports weights under the names of the PyTorch ecosystem: torchvision and CIFAR ResNets
// unchanged, Hugging Face GPT-2 with its transposed matrices.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/tensor/parameters.h"
#include "models/weight_conventions.h"
#include "trainer/checkpoint/named_tensors.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// How to handle parameters that are missing from a file or have a different shape.
enum class MismatchPolicy : std::uint8_t {
  refuse,     ///< reject any mismatch; used for evaluation
  new_head,   ///< mismatches in the first and last layers keep their initial values
  new_slots,  ///< so does any mismatch, if at least half of the parameter tensors match
};

struct WeightOptions {
  MismatchPolicy misfits = MismatchPolicy::refuse;
  std::string prefix;                    ///< prefix of the names in the file; empty: detected
  std::vector<std::string> frozen = {};  ///< frozen parameters, which must all match
  bool grey_from_rgb = false;            ///< accept RGB weights for grey images even with Misfits::refuse
};

/// Loads every parameter and buffer. Strips a common name prefix, accepts linear weights in either
/// orientation, and skips "num_batches_tracked" and the names that the model ignores. Returns notes on how
/// the file was adapted. Throws Fault::checkpoint with the tensor's name and both shapes, leaving the store
/// unchanged, if a tensor is missing, unexpected or of the wrong shape (unless `options` allow it), not
/// floating-point, or stored twice with different values; also if config.json describes a different model
/// (trainer/weights/weight_metadata.h). Blocking: no stream may use the store.
std::vector<std::string> assign_weights(const WeightFile& file, const models::WeightConventions& model,
                                        ParameterStore& store, const WeightOptions& options = {});

/// open_weights(), then assign_weights().
std::vector<std::string> load_weights(const std::string& path, const models::WeightConventions& model,
                                      ParameterStore& store, const WeightOptions& options = {});

/// load_weights() for `init.weights` with the options of the "init" section; does nothing if it is unset.
[[nodiscard]] std::vector<std::string> load_initial_weights(const Config& config,
                                                            const models::WeightConventions& model,
                                                            ParameterStore& store);

/// load_weights() for evaluation: rejects any mismatch, and uses only the prefix of the "init" section.
[[nodiscard]] std::vector<std::string> load_trained_weights(const Config& config, const std::string& path,
                                                            const models::WeightConventions& model,
                                                            ParameterStore& store);

/// Converts tensors from Lockstep's names and layout to those of the PyTorch ecosystem.
[[nodiscard]] NamedTensors with_foreign_names(const models::WeightConventions& model, NamedTensors ours);

}  // namespace lockstep::trainer
