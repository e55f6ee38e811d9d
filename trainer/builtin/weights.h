// Weights into and out of a model by the names that PyTorch's ecosystem uses: torchvision's and the CIFAR
// ResNets' as they are, Hugging Face's GPT-2 with its transposed matrices.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/tensor/parameters.h"
#include "models/zoo/model.h"
#include "trainer/files/named_tensors.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// What becomes of slots that a file lacks or holds in another shape.
enum class Misfits : std::uint8_t {
  refuse,     ///< none is accepted: for evaluation
  new_head,   ///< those of the first and the last layer keep their initial values
  new_slots,  ///< any do, as long as half of the slots fit
};

struct WeightOptions {
  Misfits misfits = Misfits::refuse;
  std::string prefix;  ///< what names in the file begin with; empty: found by comparing them
  std::vector<std::string> frozen = {};  ///< slots that will not train: each must fit
  bool grey_from_rgb = false;            ///< accept RGB weights for grey images even with Misfits::refuse
};

/// The tensors of whatever open_weights() takes, under the file's names.
[[nodiscard]] NamedTensors read_weights(const std::string& path);

/// Gives every slot and every state its tensor. A prefix that all names share is taken off; linear layers may
/// lie either way round; "num_batches_tracked" and what the model says to ignore are passed over. Returns
/// sentences on what was made of the file. Throws Fault::checkpoint, leaving the store as it was, naming the
/// tensor and both shapes: missing, left over, mis-shaped (as `options` allow), of a type that is no float,
/// or stored twice with different values; or a config.json beside them that is of another model
/// (trainer/builtin/weight_metadata.h). Blocking: no stream may use the store.
std::vector<std::string> assign_weights(const WeightFile& file, const models::Model& model,
                                        ParameterStore& store, const WeightOptions& options = {});
std::vector<std::string> assign_weights(const NamedTensors& tensors, const std::string& origin,
                                        const models::Model& model, ParameterStore& store,
                                        const WeightOptions& options = {});

/// open_weights(), then assign_weights().
std::vector<std::string> load_weights(const std::string& path, const models::Model& model,
                                      ParameterStore& store, const WeightOptions& options = {});

/// load_weights() of `init.weights` as section "init" says; nothing where it names no file.
[[nodiscard]] std::vector<std::string> load_initial_weights(const Config& config, const models::Model& model,
                                                            ParameterStore& store);

/// load_weights() for an evaluation, which takes no misfit; section "init" tells the prefix alone.
[[nodiscard]] std::vector<std::string> load_trained_weights(const Config& config, const std::string& path,
                                                            const models::Model& model,
                                                            ParameterStore& store);

/// Every slot and state under the names (and in the layout) that the ecosystem's files use. Blocking.
[[nodiscard]] NamedTensors collect_weights(const models::Model& model, const ParameterStore& store);

/// Tensors named as our slots under the names (and in the layout) that the ecosystem's files use.
[[nodiscard]] NamedTensors with_foreign_names(const models::Model& model, NamedTensors ours);

/// collect_weights() into a safetensors file.
void export_safetensors(const std::string& path, const models::Model& model, const ParameterStore& store);

}  // namespace lockstep::trainer
