// A model: a name, settings, and a function that adds its nodes to a graph.
#pragma once

#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "core/config/options.h"
#include "core/config/registry.h"
#include "models/graph/graph.h"
#include "models/weight_conventions.h"

namespace lockstep::models {

/// What the data set offers and wants; zero where it does not apply.
struct Task {
  Shape input;                     ///< of one sample: [3, 32, 32], [64] for tokens
  Dtype input_dtype = Dtype::f32;  ///< i32 for tokens
  Shape target;  ///< of one sample: [] for a class, [64] for next tokens, [1, 64, 128] for a field
  std::int64_t classes = 0;  ///< labels or vocabulary size; 0 for fields
  bool multi_label = false;  ///< targets are independent labels, outputs their logits; set by build_graph()
  bool boxes = false;        ///< targets are [rows, 5] boxes of `classes` classes
};

class Model : public WeightConventions {
 public:
  /// Adds nodes from input to prediction (not the loss). Throws Fault::config when the task does not fit,
  /// with the cure.
  virtual void build(GraphBuilder& builder, const Task& task) const = 0;
  /// Whether the prediction is the output of a BoxDecode.
  [[nodiscard]] virtual bool predicts_boxes() const { return false; }
  /// After build(): adds a decoder and returns its reconstruction of the input. The default throws
  /// Fault::config.
  virtual int reconstruct(GraphBuilder& builder) const;
};

[[nodiscard]] const Registry<Model>& models();

/// The weights of the terms of the training loss that need no labels. Each positive one adds a head.
struct AuxiliaryLosses {
  float reconstruction = 0;
  float pseudo_labels = 0;  ///< the loss again, on the batch tensor kPseudoLabels
};
inline constexpr const char* kPseudoLabels = "pseudo_labels";

/// Losses by name as settings of the config kind "loss".
struct LossChoice {
  virtual ~LossChoice() = default;
  [[nodiscard]] virtual OpSpec spec() const = 0;
  [[nodiscard]] virtual AuxiliaryLosses auxiliary() const { return {}; }
};

}  // namespace lockstep::models

template <>
struct lockstep::RowTraits<lockstep::models::LossChoice> {
  bool class_labels = false;  ///< its targets are classes, and it has the setting `ignore_index`
  bool multi_label = false;   ///< its targets are independent labels, given as numbers from 0 to 1
};

namespace lockstep::models {

[[nodiscard]] const Registry<LossChoice>& losses();

/// The whole graph: model, then loss (null: none, for inference). Throws Fault::config when the loss or the
/// model's output does not fit the task's targets.
[[nodiscard]] Graph build_graph(const Model& model, const Task& task, std::int64_t microbatch,
                                const OpSpec* loss, const AuxiliaryLosses& auxiliary = {});

}  // namespace lockstep::models
