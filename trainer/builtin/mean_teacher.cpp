#include "trainer/builtin/mean_teacher.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "core/error.h"
#include "core/system/log.h"
#include "core/vector/vector.h"
#include "data/boxes.h"
#include "data/schema/boxes/labelled_share.h"
#include "models/zoo/model.h"

namespace lockstep::trainer {
namespace {

bool has_synchronised_norm(const models::Graph& graph) {
  return std::ranges::any_of(graph.nodes(), [](const models::Node& node) {
    const auto* norm = std::get_if<models::BatchNorm>(&node.spec);
    return norm != nullptr && norm->synchronised;
  });
}

}  // namespace

bool uses_pseudo_labels(const Config& config) {
  const Options loss = config.part("loss");
  if (models::losses().create(config.part_name("loss"), loss)->auxiliary().pseudo_labels == 0) return false;
  if (config.section("train").real("ema") > 0) return true;
  throw Error(Fault::config,
              loss.where("pseudo_weight") + " needs the EMA weights as the teacher, but train.ema is 0",
              "set train.ema to 0.99, for example, or the weight to 0");
}

std::string pseudo_label_warning(const Config& config, const data::Dataset& trained) {
  if (!uses_pseudo_labels(config)) return "";
  const std::int64_t steps = config.section("train").integer("steps");
  if (steps > 0 && config.part("loss").integer("pseudo_start") >= steps)
    return "loss.detection.pseudo_weight has no effect: the run ends before pseudo_start";
  if (trained.scan_limit() < trained.size()) return "";
  for (std::int64_t sample = 0; sample < trained.size(); ++sample)
    if (!data::is_labelled_sample(trained, sample)) return "";
  return "loss.detection.pseudo_weight has no effect: all training samples are labelled";
}

MeanTeacherModule::MeanTeacherModule(std::string name, models::Graph graph,
                                     const models::ModuleOptions& options, bool recompute,
                                     std::shared_ptr<const models::WeightConventions> conventions,
                                     const Options& loss)
    : GraphModule(std::move(name), std::move(graph), options, recompute, std::move(conventions)),
      first_step_(loss.integer("pseudo_start")),
      detection_{.min_score = loss.real("pseudo_threshold")},
      synchronised_norm_(has_synchronised_norm(executor().graph())) {
  if (options.plan_only) return;
  const models::Graph& planned = executor().graph();
  const auto shape_of = [&](int value) { return planned.values()[static_cast<std::size_t>(value)].shape; };
  const Shape input = shape_of(planned.input()), target = shape_of(planned.target());
  detection_.image = {input[2], input[3]};
  detection_.most_per_class = target[1];
  prediction_.resize(static_cast<std::size_t>(shape_of(planned.prediction()).count()));
  no_labels_.assign(static_cast<std::size_t>(target.count()), std::numeric_limits<float>::quiet_NaN());
  const models::BackendOptions& backend = options.backend_options;
  statistics_ = make_array(backend.device, Dtype::f32, executor().state_layout().stored_count());
  if (backend.compute != Dtype::f32)
    working_ =
        make_array(backend.device, backend.compute, executor().parameter_layout().trainable().stored_count());
}

std::int64_t MeanTeacherModule::count_labels(std::size_t head, const Microbatch& batch) const {
  if (spec().heads[head].target != models::kPseudoLabels) return GraphModule::count_labels(head, batch);
  return batch.rows - GraphModule::count_labels(0, batch);
}

void MeanTeacherModule::feed(const Microbatch& batch, Stream& stream) {
  feed_with(batch, no_labels_, stream);
}

void MeanTeacherModule::feed_with(const Microbatch& batch, const std::vector<float>& labels, Stream& stream) {
  Microbatch extended = batch;
  extended.tensors.push_back(
      {models::kPseudoLabels, Dtype::f32, batch.at(kTargetTensor).shape, labels.data()});
  GraphModule::feed(extended, stream);
}

void MeanTeacherModule::feed_with_teacher(const Microbatch& batch, const models::Pass& teacher,
                                          std::int64_t step, Stream& stream) {
  const bool unlabelled = count_labels(0, batch) < batch.rows;
  if (step < first_step_ || !(unlabelled || synchronised_norm_)) return feed(batch, stream);
  run_teacher(batch, teacher, stream);
  label_frames(batch);
  feed_with(batch, labels_, stream);  // the input too: the teacher's pass may have reused its memory
}

void MeanTeacherModule::run_teacher(const Microbatch& batch, models::Pass pass, Stream& stream) {
  if (working_.span.count > 0) {
    vector::cast(pass.values, working_.span, stream);
    pass.working = working_.span;
  }
  pass.statistics = statistics_.span;
  pass.losses_only = false;
  feed(batch, stream);
  forward(pass, stream);
  read_output(0, prediction_.data(), stream);
  stream.synchronize();  // the previous labels_ have now been uploaded, too
}

void MeanTeacherModule::label_frames(const Microbatch& batch) {
  const Shape& output = spec().heads.front().output;
  const std::span<const float> targets = batch.at(kTargetTensor).values<float>();
  const auto frames = static_cast<std::size_t>(output[0]);
  const std::size_t target_size = targets.size() / frames, output_size = prediction_.size() / frames;
  labels_ = no_labels_;
  for (std::size_t frame = 0; frame < frames; ++frame) {
    if (data::has_box_labels(targets.subspan(frame * target_size, target_size))) continue;
    const auto predicted = std::span(prediction_).subspan(frame * output_size, output_size);
    std::vector<data::LabelledBox> boxes;
    for (const Detection& found : detections_of(predicted, output[1] - 4, detection_))
      if (std::ssize(boxes) < detection_.most_per_class) boxes.push_back(found.box);
    data::write_boxes(boxes, std::span(labels_).subspan(frame * target_size, target_size));
    frames_without_boxes_ = boxes.empty() ? frames_without_boxes_ + 1 : 0;
    constexpr std::int64_t kSuspicious = 100;
    if (frames_without_boxes_ == kSuspicious && !std::exchange(warned_, true))
      log::warn(
          "the teacher found no box in {} unlabelled frames in a row, so they train as background. If they "
          "contain objects, raise loss.detection.pseudo_start or lower pseudo_threshold or train.ema",
          kSuspicious);
  }
}

}  // namespace lockstep::trainer
