// Pseudo-labels for a detector, after Tarvainen and Valpola, "Mean teachers are better role models" (2017).
// The teacher is the model with the EMA weights. Its confident detections on the unlabelled frames of a
// microbatch are the targets of the head models::kPseudoLabels.
//
// The teacher normalises with the statistics of the microbatch, as the student does. Its labels therefore
// depend only on the EMA weights and the microbatch, and it has no state of its own.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/device/memory.h"
#include "data/dataset.h"
#include "models/graph/graph_module.h"
#include "trainer/metric/detections.h"

namespace lockstep::trainer {

/// Whether the config's loss asks for pseudo-labels. Throws Fault::config if it does, but there is no EMA.
[[nodiscard]] bool uses_pseudo_labels(const Config& config);

/// A warning if the config asks for pseudo-labels, but they cannot take effect; otherwise empty.
/// Does not read a dataset with one file per sample.
[[nodiscard]] std::string pseudo_label_warning(const Config& config, const data::Dataset& trained);

class MeanTeacherModule final : public models::GraphModule {
 public:
  /// `loss` holds the settings of the loss "detection"; the other arguments are those of GraphModule.
  MeanTeacherModule(std::string name, models::Graph graph, const models::ModuleOptions& options,
                    bool recompute, std::shared_ptr<const models::WeightConventions> conventions,
                    const Options& loss);

  /// Feeds no pseudo-labels.
  void feed(const Microbatch& batch, Stream& stream) override;
  /// Blocks until the teacher has run. Collective with synchronised batch norm.
  void feed_with_teacher(const Microbatch& batch, const models::Pass& teacher, std::int64_t step,
                         Stream& stream) override;
  /// For the head of pseudo-labels: the unlabelled frames.
  [[nodiscard]] std::int64_t count_labels(std::size_t head, const Microbatch& batch) const override;

 private:
  void feed_with(const Microbatch& batch, const std::vector<float>& labels, Stream& stream);
  /// Blocks. Fills prediction_.
  void run_teacher(const Microbatch& batch, models::Pass pass, Stream& stream);
  void label_frames(const Microbatch& batch);

  std::int64_t first_step_;
  DetectionOptions detection_;
  bool synchronised_norm_;
  std::int64_t frames_without_boxes_ = 0;  ///< in a row
  bool warned_ = false;
  FlatArray working_;     ///< the EMA weights in reduced precision
  FlatArray statistics_;  ///< of the teacher's batch norms; nobody reads them
  std::vector<float> prediction_;
  std::vector<float> no_labels_, labels_;  ///< shaped like the target; NaN for frames that do not count
};

}  // namespace lockstep::trainer
