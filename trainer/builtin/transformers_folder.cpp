#include "trainer/builtin/transformers_folder.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <string_view>
#include <variant>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/output.h"
#include "data/hdf5/output_file.h"
#include "data/text/tokenizer_json.h"
#include "trainer/weights/safetensors.h"

namespace lockstep::trainer {
namespace {

namespace fs = std::filesystem;

constexpr const char* kWeights = "model.safetensors";

Error unwritable(const std::string& path, const std::error_code& why) {
  return {Fault::checkpoint, "cannot write '" + path + "': " + why.message(),
          "check that the directory is writable and has free space"};
}

void write_json(const fs::path& path, const nlohmann::json& content) {
  if (const std::error_code failure = replace_file(path.string(), content.dump(2) + "\n"))
    throw unwritable(path.string(), failure);
}

/// A folder with other things than an export's is somebody's.
void check_folder(const fs::path& folder) {
  std::error_code unknown;
  if (!fs::exists(folder, unknown) || fs::is_empty(folder, unknown)) return;
  const std::string weights = (folder / kWeights).string();
  if (!fs::exists(weights, unknown))
    throw Error(Fault::checkpoint, "the directory '" + folder.string() + "' contains other files",
                "export to a new directory, or to a file that ends in .safetensors");
  data::check_output(weights, Fault::checkpoint);
}

/// Throws for a part that GPT2LMHeadModel lacks.
void check_part(const models::Node& node) {
  constexpr std::array<std::string_view, 9> kParts{
      "embedding", "position_embedding", "dropout", "layer_norm", "linear", "causal_attention", "gelu",
      "add",       "tied_linear"};
  if (std::ranges::count(kParts, models::op_name(node.spec)) > 0) return;
  throw Error(Fault::config,
              fmt::format("GPT-2 in transformers does not support {} (used by '{}')",
                          models::op_name(node.spec), node.name),
              "export to a file that ends in .safetensors or .h5");
}

/// GPT2Config of transformers, read off the graph.
nlohmann::json config_of(const models::Graph& graph, const data::Tokenizer* tokenizer) {
  nlohmann::json config{{"model_type", "gpt2"},
                        {"architectures", {"GPT2LMHeadModel"}},
                        {"activation_function", "gelu_new"},
                        {"layer_norm_epsilon", 1e-5},
                        {"tie_word_embeddings", true},
                        {"torch_dtype", "float32"}};
  int layers = 0;
  for (const models::Node& node : graph.nodes()) {
    check_part(node);
    if (const auto* tokens = std::get_if<models::Embedding>(&node.spec)) {
      config["vocab_size"] = tokens->vocabulary;
      config["n_embd"] = tokens->width;
    } else if (node.name == "lm_head") {
      config["tie_word_embeddings"] = std::holds_alternative<models::TiedLinear>(node.spec);
    } else if (const auto* positions = std::get_if<models::PositionEmbedding>(&node.spec)) {
      config["n_positions"] = positions->context;
    } else if (const auto* attention = std::get_if<models::CausalAttention>(&node.spec)) {
      config["n_layer"] = ++layers;
      config["n_head"] = attention->heads;
      // As people wrote it: 0.1, not the double that a float of it is.
      const double dropout = std::stod(fmt::format("{}", attention->dropout));
      for (const char* rate : {"attn_pdrop", "embd_pdrop", "resid_pdrop"}) config[rate] = dropout;
    }
  }
  const std::int32_t end = tokenizer == nullptr ? -1 : tokenizer->end_of_text();
  for (const char* key : {"bos_token_id", "eos_token_id"})
    config[key] = end < 0 ? nlohmann::json() : nlohmann::json(end);
  return config;
}

nlohmann::json tokenizer_config(const data::Tokenizer& tokenizer, const nlohmann::json& context) {
  nlohmann::json config{{"tokenizer_class", "PreTrainedTokenizerFast"},
                        {"model_max_length", context},
                        {"clean_up_tokenization_spaces", false}};
  if (tokenizer.end_of_text() >= 0)
    for (const char* key : {"bos_token", "eos_token", "unk_token"}) config[key] = "<|endoftext|>";
  return config;
}

}  // namespace

void write_transformers_folder(const std::string& path, const models::Graph& graph,
                               const NamedTensors& tensors, const data::Tokenizer* tokenizer) {
  const fs::path folder(path);
  const nlohmann::json config = config_of(graph, tokenizer);
  check_folder(folder);
  std::error_code failure;
  fs::create_directories(folder, failure);
  if (failure) throw unwritable(path, failure);
  write_json(folder / "config.json", config);
  if (tokenizer != nullptr) {
    write_json(folder / "tokenizer.json", parse_json(data::to_tokenizer_json(*tokenizer)));
    write_json(folder / "tokenizer_config.json", tokenizer_config(*tokenizer, config.at("n_positions")));
  }
  write_safetensors((folder / kWeights).string(), tensors);
}

}  // namespace lockstep::trainer
