#include "trainer/inference/torch_inference.h"

#include <memory>
#include <nlohmann/json.hpp>

#include "comm/collectives.h"
#include "trainer/external/python.h"
#include "trainer/external/torch_model.h"
#include "trainer/inference/prediction_writer.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/weights/state_dict.h"

namespace lockstep::trainer {

Evaluation evaluate_torch(const Config& config, const std::string& weights, const data::DataSource& source,
                          comm::World& world, comm::Control& control) {
  const models::ModuleOptions options =
      module_options(config, device_of(config, world), evaluation_microbatch(config), false);
  const auto compute = compute_stream(config, options.backend_options.device);
  std::unique_ptr<Replica> replica;
  control.run_on_all([&] {
    replica =
        std::make_unique<Replica>(make_torch_module(config, {.source = &source}, options, weights), options);
  });
  Evaluation evaluation = evaluate(*replica, replica->store().values(), source,
                                   evaluation_options(config, options.microbatch), control, *compute);
  evaluation.notes = take_torch_notes();
  return evaluation;
}

std::int64_t predict_torch(const Config& config, const std::string& weights,
                           const std::vector<std::string>& inputs, const PredictionOptions& options) {
  const auto model = make_torch_module(
      config, {}, module_options(config, lone_device(config), evaluation_microbatch(config), false), weights);
  for (const std::string& note : take_torch_notes()) options.note(note);
  const nlohmann::json form = call_python("predict", {{"inputs", inputs}, {"output", options.output}});
  const std::int64_t samples = form["samples"];
  if (!form.contains("shape")) return samples;  // Python has written predictions that are not tensors
  const auto writer =
      make_prediction_writer(options.output, {.classes = form["classes"],
                                              .shape = Shape(form["shape"].get<std::vector<std::int64_t>>()),
                                              .numbered_by = form["numbered_by"],
                                              .samples = samples,
                                              .multi_label = form["multi_label"]});
  for (std::int64_t i = 0; i < samples; ++i) {
    const nlohmann::json row = call_python("next_prediction", {});
    writer->add({row["file"], row["number"]},
                {python_array(row["address"]), row["count"].get<std::size_t>()});
  }
  writer->finish();
  return samples;
}

std::size_t export_torch(const Config& config, const ExportOptions& options,
                         const std::map<std::string, std::string>& facts) {
  const auto model =
      make_torch_module(config, {}, {.seed = seed_of(config), .training = false}, options.checkpoint);
  const nlohmann::json reply =
      call_python("export", {{"path", options.out}, {"kind", options.format}, {"facts", facts}});
  if (options.format != "hdf5") return reply;
  NamedTensors tensors;
  for (const nlohmann::json& each : reply) {
    const Shape shape(each["shape"].get<std::vector<std::int64_t>>());
    const float* values = python_array(each["address"]);
    tensors[each["name"]] = {shape, std::vector(values, values + shape.count())};
  }
  write_state_dict(options.out, tensors, facts);
  return tensors.size();
}

}  // namespace lockstep::trainer
