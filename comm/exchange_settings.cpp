#include "comm/exchange_settings.h"

#include <algorithm>

#include "comm/allreduce/schedule.h"

namespace lockstep::comm {
namespace {

constexpr double kBytesPerMib = 1024.0 * 1024.0;

constexpr Setting kExchange[] = {
    {"bucket_mib", SettingType::real, "25",
     "maximum gradient bucket size in MiB of fp32 gradients; for a PyTorch model on the CPU the default is 4",
     "(0,inf)"},
    {"first_bucket_mib", SettingType::real, "1",
     "maximum size of the first gradient bucket in MiB; a small one lets communication start early",
     "(0,inf)"},
    {"overlap", SettingType::boolean, "true", "overlap the gradient all-reduce with the backward pass"},
};
constexpr Setting kCompress[] = {
    {"rules", SettingType::texts, "[]",
     "per-parameter compressors as \"pattern=name\", with the wildcards * and ?; the first matching rule "
     "applies"},
    {"min_elements", SettingType::integer, "1024",
     "minimum tensor size in elements for compression; smaller tensors and all 1-D tensors are sent "
     "uncompressed",
     "[0,inf)"},
    {"exact_steps", SettingType::integer, "-1",
     "number of uncompressed warm-up steps; -1: 20 % of the run with ef_sign, topk, shared_topk, random_k, "
     "powersgd and sign_vote, otherwise 0; dgc and onebit_adam (optimizer.onebit_adam.freeze_steps) have "
     "their own warm-up",
     "[-1,inf)"},
    {"sample_every", SettingType::integer, "20",
     "interval in steps for measuring the compression error against an uncompressed all-reduce; 0: never",
     "[0,inf)"},
};

/// Null if Lockstep selects the algorithm, by its default or by measurement.
std::shared_ptr<const Schedule> named_algorithm(const Config& config) {
  const std::string name = config.part_name("allreduce");
  const bool is_row = std::ranges::count(schedules().rows(), name, &Registry<Schedule>::Row::name) > 0;
  return is_row && name != "auto" ? schedules().create(name, config.part("allreduce")) : nullptr;
}

}  // namespace

CompressionOptions compression_options(const Config& config, const Momentum& momentum) {
  CompressionOptions options;
  options.name = config.part_name("compress");
  options.settings = [config](std::string_view name) { return config.part("compress", name); };
  options.rules = config.section("compress").texts("rules");
  const Options compress = config.section("compress").used_if(options.any(), "compress.name is none");
  options.min_elements = compress.integer("min_elements");
  options.exact_steps = momentum.exact_steps.value_or(
      compress.used_if(!momentum.exact_steps, "the optimizer sets the warm-up").integer("exact_steps"));
  options.momentum = momentum;
  options.algorithm = named_algorithm(config.untracked());
  return options;
}

std::span<const Setting> exchange_settings() { return kExchange; }
std::span<const Setting> compress_settings() { return kCompress; }

ExchangeOptions exchange_options(const Config& config, const Momentum& momentum) {
  const Options exchange = config.section("exchange");
  const auto bytes = [&](std::string_view key) {
    return static_cast<std::int64_t>(exchange.real(key) * kBytesPerMib);
  };
  return {.bucket_bytes = bytes("bucket_mib"),
          .first_bucket_bytes = bytes("first_bucket_mib"),
          .compression = compression_options(config, momentum)};
}

}  // namespace lockstep::comm
