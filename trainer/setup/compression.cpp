#include "trainer/setup/compression.h"

#include <spdlog/fmt/fmt.h>

#include <set>
#include <string>

#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/compress/rules.h"
#include "comm/exchange_settings.h"
#include "core/error.h"
#include "trainer/optim/optimizer.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {

namespace {

// In the shared part of a checkpoint.
constexpr auto kCompressor = "compressor";
constexpr auto kExactSteps = "exact_steps";
constexpr auto kExactFrom = "exact_from";

comm::Momentum momentum_of(std::string_view optimizer, const Options& settings) {
  const SlotLayout no_slots;
  return optimizers().create(optimizer, settings, no_slots, Device{})->momentum();
}

/// The first optimizer of the table that `compressor` can train beside.
std::string optimizer_for(std::string_view compressor) {
  for (const auto& row : optimizers().rows()) {
    if (comm::fits(compressor, momentum_of(row.name, Options::of(row.settings))))
      return std::string(row.name);
  }
  return "another one";
}

/// The first compressor of the table that can train beside an optimizer with this momentum.
std::string compressor_for(const comm::Momentum& momentum) {
  for (const auto& row : comm::compressors().rows()) {
    if (comm::fits(row.name, momentum)) return std::string(row.name);
  }
  return "another one";
}

/// A pattern misspelt would otherwise train for days without what it asks for.
std::vector<std::string> idle_rules(const Config& config, const SlotLayout& layout) {
  std::vector<std::string> notes;
  for (const std::string& pattern :
       comm::SlotRules(exchange_options(config).compression).idle(layout.slots()))
    notes.push_back("compression: no compressible parameter matches '" + pattern +
                    "' in compress.rules; parameter names are listed in checkpoints and exported weights");
  return notes;
}

/// Movements have the momentum of no optimizer in them, and an optimizer sees none of them.
std::vector<Error> delta_conflicts(const Config& config, const SyncOptions& sync,
                                   const std::set<std::string>& compressors) {
  std::vector<Error> conflicts;
  const std::string rule = sync.name, optimizer = config.part_name("optimizer");
  if (momentum_of(optimizer, config.part("optimizer")).kind == comm::MomentumKind::frozen)
    conflicts.emplace_back(
        Fault::config,
        "optimizer '" + optimizer + "' needs an all-reduce in every step, unlike sync.name '" + rule + "'",
        "set optimizer.name to adamw, or sync.name to bulk");
  const bool unit_votes = config.untracked().part("compress", "sign_vote").text("magnitude") == "unit";
  for (const std::string& name : compressors) {
    if (!comm::fits(name, {}))
      conflicts.emplace_back(
          Fault::config,
          fmt::format("compressor '{}' replaces the optimizer's momentum with one that all ranks exchange in "
                      "every step, but under sync.name '{}' each replica has already applied its own",
                      name, rule),
          "set compress.name to topk or ef_sign, or sync.name to bulk");
    if (name == "sign_vote" && unit_votes && !sync.traits.scales_deltas)
      conflicts.emplace_back(
          Fault::config,
          fmt::format(
              "compress.sign_vote.magnitude 'unit' would move every parameter by 1 under sync.name '{}'",
              rule),
          "set compress.sign_vote.magnitude to mean");
  }
  return conflicts;
}

}  // namespace

comm::ExchangeOptions exchange_options(const Config& config) {
  return exchange_options(config, sync_options(config, kSeveralRanks));
}

comm::ExchangeOptions exchange_options(const Config& config, const SyncOptions& sync) {
  const bool movements = sync.traits.payload != SyncTraits::Payload::gradients;
  comm::ExchangeOptions options = comm::exchange_options(
      config,
      movements ? comm::Momentum{} : momentum_of(config.part_name("optimizer"), config.part("optimizer")));
  options.compression.residual_decay = sync.traits.residual_decay;
  if (options.compression.any()) config.mark_used(sync.settings.path() + ".residual_decay");
  options.compression.point_to_point = sync.traits.payload == SyncTraits::Payload::parameters;
  options.compression.sample_every = config.section("compress")
                                         .used_if(options.compression.any(), "compress.name is none")
                                         .integer("sample_every");
  options.compression.of_deltas = movements;
  if (movements) options.compression.period = sync.period;
  options.compression.seed = static_cast<std::uint64_t>(config.section("run").integer("seed"));
  return options;
}

comm::CompressorChoice known_compressor(const StateReader& saved, const std::string& setting) {
  if (setting != "auto") return {setting, ""};
  if (!saved.has(kCompressor)) return {};
  const std::string chosen = saved.text(kCompressor);
  return {chosen, "compression: " + chosen + ", as selected when the run first started"};
}

void adopt(const std::string& compressor, const StateReader& saved, comm::CompressionOptions& options) {
  options.name = compressor;
  if (saved.has(kExactFrom)) options.exact_from = saved.integer(kExactFrom);
  if (options.exact_steps != comm::kExactStart || !saved.has(kExactSteps)) return;
  if (saved.text(kCompressor) == compressor) options.exact_steps = saved.integer(kExactSteps);
}

void save_start(StateWriter& shared, const std::string& compressor, const comm::Compression& compression) {
  shared.text(kCompressor, compressor);
  shared.integer(kExactSteps, compression.exact_steps() - compression.exact_from());
  if (compression.exact_from() > 0) shared.integer(kExactFrom, compression.exact_from());
}

std::string compression_text(const Config& config, const std::string& compressor) {
  const std::size_t rules = config.section("compress").texts("rules").size();
  const std::string name = compressor == "own" ? comm::own_class(config.part("compress", "own")) : compressor;
  if (rules == 0) return name;
  return name + " with " + std::to_string(rules) +
         (rules == 1 ? " override in compress.rules" : " overrides in compress.rules");
}

std::vector<std::string> compression_notes(const Config& config, const comm::Compression& compression,
                                           const SlotLayout& layout) {
  std::vector<std::string> notes = idle_rules(config, layout);
  if (compression.options().of_deltas && comm::SlotRules(compression.options()).names().contains("int2"))
    notes.emplace_back("compression: a rule's deltas need error feedback, so they use int4 instead of int2");
  if (compression.exact_from() > 0)
    notes.push_back("compression: steps " + std::to_string(compression.exact_from()) + " to " +
                    std::to_string(compression.exact_steps()) +
                    " are uncompressed, to initialise the second moment of the new optimizer state");
  else if (const std::int64_t steps = compression.exact_steps(); steps > 0)
    notes.push_back("compression: the first " + std::to_string(steps) + " steps are uncompressed" +
                    (compression.momentum() == comm::MomentumKind::refreshed
                         ? ", as are later steps at growing intervals"
                         : ""));
  if (!compression.options().momentum.second_moment || compression.momentum() != comm::MomentumKind::none)
    return notes;
  for (const std::string& name : compression.bursting())
    notes.push_back("compression: " + name + " works poorly with " + config.part_name("optimizer") +
                    ": its delayed, bursty updates distort the second moment; see "
                    "docs/reference/compression.md for alternatives");
  return notes;
}

std::vector<Error> momentum_conflicts(const Config& config, const SyncOptions& sync) {
  const comm::CompressionOptions options = exchange_options(config, sync).compression;
  std::set<std::string> names = comm::SlotRules(options).names();
  if (names.empty()) names.insert("none");
  if (sync.traits.payload != SyncTraits::Payload::gradients) return delta_conflicts(config, sync, names);
  std::vector<Error> conflicts;
  for (const std::string& name : names) {
    if (comm::fits(name, options.momentum)) continue;
    conflicts.emplace_back(Fault::config,
                           "compressor '" + name + "' is incompatible with the momentum of optimizer '" +
                               config.part_name("optimizer") + "'",
                           "set optimizer.name to " + optimizer_for(name) + ", or compress.name to " +
                               compressor_for(options.momentum));
  }
  return conflicts;
}

/// Compressors check themselves when they are made: here for one small matrix each.
bool check_compressors(comm::CompressionOptions options, const std::set<std::string>& names, int ranks) {
  options.name = "none";
  options.rules.clear();
  options.min_elements = 0;
  std::vector<SlotSpec> matrices;
  for (const std::string& name : names) {
    if (name == "auto") continue;
    matrices.push_back({name, Shape{kSlotAlignment, kSlotAlignment}});
    options.rules.push_back(name + "=" + name);
  }
  const SlotLayout layout(matrices);
  return comm::Compression(layout, comm::split_into_buckets(layout, 1, 1), ranks, options).plain();
}

}  // namespace lockstep::trainer
