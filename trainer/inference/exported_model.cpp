#include "trainer/inference/exported_model.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <map>
#include <optional>

#include "core/error.h"
#include "data/hdf5/output_file.h"
#include "data/text/tokenizer.h"
#include "models/zoo/model.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/external/torch_model.h"
#include "trainer/inference/torch_inference.h"
#include "trainer/inference/transformers_folder.h"
#include "trainer/weights/safetensors.h"
#include "trainer/weights/state_dict.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {
namespace {

/// What weights alone do not tell, named as the attributes of data sets. Settings override what files state.
std::map<std::string, std::string> facts_beside(const data::SampleSchema& samples, const Options& settings) {
  std::map<std::string, std::string> facts;
  const auto tell = [&](const char* key, const std::string& text) {
    if (!text.empty()) facts[key] = text;
  };
  for (const char* key : {"class_names", "channel_names", "table", "target_mean", "target_deviation"})
    tell(key, samples.fact(key));
  for (const char* key : {"mean", "deviation"}) {
    const std::vector<double> given = settings.reals(key);
    if (settings.boolean("normalise"))
      tell(key, given.empty() ? samples.fact(key) : fmt::format("{}", fmt::join(given, ", ")));
  }
  return facts;
}

/// The graph of a GPT-2 with these slots. Without learned positions any length will do.
models::Graph graph_from_weights(const models::Model& model, const NamedTensors& slots) {
  const auto positions = slots.find("transformer.wpe.weight");
  const Shape context{positions == slots.end() ? 1 : positions->second.shape[0]};
  const models::Task task{.input = context,
                          .input_dtype = Dtype::i32,
                          .target = context,
                          .classes = slots.at("transformer.wte.weight").shape[0]};
  return models::build_graph(model, task, 1, nullptr);
}

void check_format(const ExportOptions& options, const std::string& model) {
  if (model == "torch" &&
      (options.format == "transformers" || options.format == "peft" || options.format == "torch"))
    return;  // Python checks the output
  if (options.format == "transformers") {
    if (model == "gpt2") return;
    throw Error(
        Fault::config,
        fmt::format(
            "cannot export to the directory '{}': the transformers format does not support model '{}'",
            options.out, model),
        "use a file name that ends in .safetensors or .h5");
  }
  if (options.format != "safetensors" && options.format != "hdf5")
    throw Error(Fault::config, fmt::format("unknown export format '{}'", options.format),
                "use safetensors, hdf5 or transformers; PyTorch models also have torch and peft");
  data::check_extension(options.out, "weights as safetensors or HDF5", {".safetensors", ".h5", ".hdf5"});
  data::check_output(options.out, Fault::checkpoint);
}

}  // namespace

std::size_t export_model(const Config& config, const ExportOptions& options) {
  check_format(options, config.part_name("model"));
  const auto samples = read_saved_schema(options.run);
  auto facts =
      samples ? facts_beside(*samples, config.section("data")) : std::map<std::string, std::string>();
  if (samples && config.section("init").text("normalisation") == "weights")
    facts["normalisation"] = "weights";
  if (is_torch_model(config)) return export_torch(config, options, facts);
  const std::string name = config.part_name("model");
  const auto model = name == "external" ? nullptr : models::models().create(name, config.part("model"));
  NamedTensors slots = read_all(open_model_state(shared_state_file(options.checkpoint)));
  if (options.format == "transformers") {
    const models::Graph graph = graph_from_weights(*model, slots);
    const std::string stored = samples ? samples->fact("tokenizer") : "";
    const auto tokenizer = stored.empty() ? nullptr : data::tokenizer_from_text(stored);
    const NamedTensors tensors = with_foreign_names(*model, std::move(slots));
    write_transformers_folder(options.out, graph, tensors, tokenizer.get());
    return tensors.size();
  }
  const NamedTensors tensors = model ? with_foreign_names(*model, std::move(slots)) : std::move(slots);
  options.format == "hdf5" ? write_state_dict(options.out, tensors, facts)
                           : write_safetensors(options.out, tensors, facts);
  return tensors.size();
}

}  // namespace lockstep::trainer
