#include "trainer/builtin/exported_model.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <filesystem>
#include <map>

#include "core/error.h"
#include "data/hdf5/output_file.h"
#include "data/schema/scales.h"
#include "data/text/tokenizer.h"
#include "models/zoo/model.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/builtin/transformers_folder.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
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
  for (const char* key : {"class_names", "channel_names", "table", "sources", "target_mean",
                          "target_deviation", data::kStatisticsRule})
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

}  // namespace

std::string export_format(const ExportOptions& options) {
  std::error_code unknown;
  const std::filesystem::path path(options.out);
  if (!options.format.empty()) return options.format;
  if (options.out.ends_with('/') || std::filesystem::is_directory(path, unknown)) return "transformers";
  return path.extension() == ".h5" || path.extension() == ".hdf5" ? "hdf5" : "safetensors";
}

void check_weight_file(const std::string& format, const std::string& out) {
  if (format != "safetensors" && format != "hdf5")
    throw Error(Fault::config, fmt::format("unknown export format '{}'", format),
                "use safetensors, hdf5 or transformers; PyTorch models also have torch and peft");
  data::check_extension(out, "weights as safetensors or HDF5", {".safetensors", ".h5", ".hdf5"});
  data::check_output(out, Fault::checkpoint);
}

std::map<std::string, std::string> export_metadata(const Config& config, const std::string& run) {
  const auto samples = read_saved_schema(run);
  if (!samples) return {};
  auto facts = facts_beside(*samples, config.section("data"));
  if (config.section("init").text("normalisation") == "weights") facts["normalisation"] = "weights";
  return facts;
}

std::size_t ConfiguredWorkload::export_weights(const ExportOptions& options) const {
  const std::string format = export_format(options), name = config_.part_name("model");
  if (format != "transformers")
    check_weight_file(format, options.out);
  else if (name != "gpt2")
    throw Error(
        Fault::config,
        fmt::format(
            "cannot export to the directory '{}': the transformers format does not support model '{}'",
            options.out, name),
        "use a file name that ends in .safetensors or .h5");
  const auto model = name == "external" ? nullptr : models::models().create(name, config_.part("model"));
  NamedTensors slots = read_all(open_model_state(shared_state_file(options.checkpoint)));
  if (format == "transformers") {
    const models::Graph graph = graph_from_weights(*model, slots);
    const auto samples = read_saved_schema(options.run);
    const std::string stored = samples ? samples->fact("tokenizer") : "";
    const auto tokenizer = stored.empty() ? nullptr : data::tokenizer_from_text(stored);
    const NamedTensors tensors = with_foreign_names(*model, std::move(slots));
    write_transformers_folder(options.out, graph, tensors, tokenizer.get());
    return tensors.size();
  }
  const NamedTensors tensors = model ? with_foreign_names(*model, std::move(slots)) : std::move(slots);
  const auto facts = export_metadata(config_, options.run);
  format == "hdf5" ? write_state_dict(options.out, tensors, facts)
                   : write_safetensors(options.out, tensors, facts);
  return tensors.size();
}

}  // namespace lockstep::trainer
