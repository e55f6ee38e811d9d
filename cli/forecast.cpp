// lockstep forecast STUDY|RUN|CONFIG [--compute-ms 45] [--ranks 2,8,64,512] [--link 100Gbit,2us] ...
#include "analysis/forecast/forecast.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "core/text.h"

#include <algorithm>
#include <cmath>
#include <cstdio>
#include <iterator>

#include "analysis/forecast/report.h"
#include "analysis/scaling/plan.h"
#include "cli/bench_compress.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/forecast_source.h"
#include "cli/installation.h"
#include "comm/forecast/measured_link.h"
#include "comm/link_text.h"
#include "comm/named.h"
#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"
#include "core/excerpt.h"
#include "core/system/path_text.h"

namespace lockstep::cli {

namespace {

/// The options that have a value, checked like settings.
constexpr Setting kOptions[] = {
    {"compute-ms", SettingType::real, "0",
     "compute time per step on one rank, in ms. A config needs this or --node-flops", "[0,inf)"},
    {"node-flops", SettingType::text, "", "FLOP/s that one node sustains on this model, e.g. 2T or 2e12"},
    {"ranks", SettingType::integers, "[2, 8, 64, 512]", "rank counts to forecast, e.g. 2,8,64", "[1,100000]"},
    {"link", SettingType::text, "100Gbit,2us", "inter-node bandwidth and latency, per node"},
    {"measured", SettingType::text, "",
     "read bandwidth and latency from the output of a multi-node `lockstep bench allreduce --json`"},
    {"ranks-per-node", SettingType::integer, "1", "ranks per node, which share its network link", "[1,inf)"},
    {"inside", SettingType::text, "100GB,2us", "intra-node bandwidth and latency"},
    {"fabric", SettingType::text, "full",
     "network topology: full, fat_tree, dragonfly or torus, with optional settings, e.g. "
     "fat_tree:leaf=32,oversubscription=2"},
    {"schedule", SettingType::text, "",
     "all-reduce algorithms to show: all, or a list such as ring,double_tree:segment=65536 (default: that "
     "of the config; with allreduce.name=auto, the fastest)"},
    {"mode", SettingType::text, "weak",
     "scaling mode: weak (every rank gets the batch) or strong (the batch is divided among the ranks)",
     "weak|strong"},
    {"jitter", SettingType::real, "0",
     "standard deviation of the compute time across ranks, as a fraction of the mean", "[0,1]"},
    {"sample", SettingType::text, "", "input shape if no dataset is available, e.g. 3x224x224"},
    {"classes", SettingType::integer, "0",
     "number of classes or vocabulary size if no dataset is available; 0 uses the model's usual value",
     "[0,inf)"},
};

cxxopts::Options forecast_usage() {
  cxxopts::Options options(
      "lockstep forecast",
      "Predicts the step time and scaling efficiency at any number of ranks, from a scaling study,\n"
      "a run or a config. Runs in a single process and needs no GPU. Measured values, and the mode\n"
      "of a study, replace the defaults below.\n");
  options.positional_help("STUDY|RUN|CONFIG.yaml").show_positional_help();
  auto add = options.add_options();
  add("config", "directory of a study or run, or a config", cxxopts::value<std::string>());
  add("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>());
  for (const Setting& setting : kOptions) {
    std::string meaning(setting.meaning);
    if (*setting.fallback != 0 && setting.key != "compute-ms")
      meaning += " (default: " + std::string(setting.fallback) + ")";
    add((setting.key == "ranks" ? "n," : "") + std::string(setting.key), meaning,
        cxxopts::value<std::string>());
  }
  add("links", "also show the efficiency at lower and higher network bandwidths");
  add("json", "also write the forecast to this JSON file", cxxopts::value<std::string>()->default_value(""));
  add("h,help", "show this help");
  options.parse_positional({"config"});
  return options;
}

Options checked(const cxxopts::ParseResult& words) {
  std::vector<std::pair<std::string, std::string>> given;
  for (const Setting& setting : kOptions) {
    const std::string name(setting.key);
    if (words.count(name) == 0) continue;
    const auto text = words[name].as<std::string>();
    given.emplace_back(name, setting.type == SettingType::text ? to_text(YamlScalar{text, true})
                             : is_list(setting.type)           ? "[" + text + "]"
                                                               : text);
  }
  return Options::of(kOptions, given, "the command line");
}

/// "3x224x224"
Shape shape_called(const std::string& text) {
  std::vector<std::int64_t> extents;
  for (const std::string& item : list_items(text, 'x')) {
    const std::optional<std::int64_t> extent = read_integer(item);
    if (!extent || *extent < 1 || text.ends_with('x'))
      throw Error(Fault::config, "'" + text + "' is not a valid sample shape", "use the form 3x224x224");
    extents.push_back(*extent);
  }
  return Shape(extents);
}

/// Of a node: as given or as measured.
comm::MeasuredLink link_of(const Options& options) {
  const std::string file = expand_path(options.text("measured"));
  if (file.empty()) return {.line = comm::parse_link(options.text("link"))};
  if (options.given("link"))
    throw Error(Fault::config, "--link and --measured cannot be combined", "pass only one of them");
  constexpr InputKind kMeasurement{.fault = Fault::config,
                                   .what = "the measurement",
                                   .hint = "check the path of --measured",
                                   .most_bytes = kMaxJsonBytes};
  const comm::MeasuredLink link = comm::measured_link(read_file(file, kMeasurement), file);
  std::printf("# link measured between %d ranks; median error of the fitted all-reduce times: %.0f %%\n",
              link.ranks, 100 * link.error);
  return link;
}

/// "2T", "2TFLOP/s" or "2e12".
double flops_called(std::string text) {
  const std::string given = text;
  for (const std::string_view unit : {"FLOP/s", "FLOPS"})
    if (text.ends_with(unit)) text.resize(text.size() - unit.size());
  const std::size_t prefix =
      text.empty() ? std::string_view::npos : std::string_view("MGTP").find(text.back());
  if (prefix != std::string_view::npos) text.pop_back();
  const double flops =
      read_real(text).value_or(0) * (prefix == std::string_view::npos ? 1 : std::pow(1e3, prefix + 2));
  if (flops >= 1 && std::isfinite(flops)) return flops;
  throw Error(Fault::config, "--node-flops '" + excerpt(given) + "' is not a number of FLOP/s",
              "use a positive number, optionally with the suffix M, G, T or P, such as 2T");
}

forecast::MachineOverrides machine_overrides(const Options& options, bool measured) {
  forecast::MachineOverrides overrides{.fabric = options.text("fabric")};
  if (options.given("link") || !options.text("measured").empty()) {
    const comm::MeasuredLink link = link_of(options);
    overrides.across = link.line;
    overrides.crowding = link.crowding;
  }
  if (options.given("inside")) overrides.inside = comm::parse_link(options.text("inside"));
  if (options.given("ranks-per-node"))
    overrides.ranks_per_node =
        static_cast<int>(std::min<std::int64_t>(options.integer("ranks-per-node"), 100'000));
  if (options.given("jitter")) overrides.jitter = options.real("jitter");
  if (options.real("compute-ms") > 0) overrides.compute_s = options.real("compute-ms") * 1e-3;
  if (options.given("node-flops")) overrides.node_flops = flops_called(options.text("node-flops"));
  if (overrides.compute_s && overrides.node_flops)
    throw Error(Fault::config, "--compute-ms and --node-flops cannot be combined", "pass only one of them");
  if (options.given("compute-ms") && !overrides.compute_s)
    throw Error(Fault::config, "--compute-ms must be positive", "pass the step time of one rank");
  if (measured || overrides.compute_s || overrides.node_flops) return overrides;
  throw Error(
      Fault::config, "a forecast from a config needs --compute-ms or --node-flops",
      "pass one of them, or the directory of a run or of a `lockstep scale` study instead of the config");
}

/// On what was changed after the measurement.
std::vector<std::string> source_notes(const ForecastSource& source) {
  std::vector<std::string> notes, changes = scaling::compute_settings(source.changes);
  if (!source.sweep.empty())
    notes.push_back("The forecast starts from the measurements with " + scaling::settings_text(source.sweep) +
                    ".");
  const std::string link = source.measured_config.section("debug").text("link");
  if (!link.empty() && !source.measured.points.empty())
    notes.push_back("The measurements are from a simulated link of " + link + " (debug.link).");
  std::erase_if(changes, [](const std::string& change) {
    return sets_key({change}, "batch.global") || sets_key({change}, "batch.per_rank");
  });
  if (!changes.empty())
    notes.push_back("WARNING: the compute time was measured without " + scaling::settings_text(changes) +
                    ".");
  if (const auto links = forecast::link_settings(source.changes); !links.empty() && source.measured.network)
    notes.push_back("WARNING: the links were measured without " + scaling::settings_text(links) + ".");
  return notes;
}

void add_extrapolation_note(const forecast::Measurements& measured, forecast::Forecast& all) {
  if (measured.points.empty() || all.rows.empty()) return;
  const std::string note =
      scaling::extrapolation_text(static_cast<int>(measured.points.size()), measured.points.back().ranks,
                                  std::ranges::max(all.rows, {}, &forecast::ForecastRow::ranks).ranks);
  if (!note.empty()) all.notes.push_back(note);
}

int run_forecast(Context& context) {
  if (!context.works_alone()) return 0;
  const auto words = parse_bench(forecast_usage(), context);
  if (!words) return 0;
  const Options options = checked(*words);
  std::optional<forecast::Scaling> mode;
  if (options.given("mode"))
    mode = options.text("mode") == "weak" ? forecast::Scaling::weak : forecast::Scaling::strong;
  const ForecastSource source = forecast_source(*words, mode);
  if (!source.script_study) load_python_model(context, source.config);
  const bool measured = !source.measured.points.empty();
  forecast::MachineOverrides overrides = machine_overrides(options, measured);
  if (const std::string link = source.config.section("debug").text("link");
      !link.empty() && !overrides.across)
    overrides.across = comm::parse_link(link);
  const std::string named = options.text("schedule");
  forecast::ScheduleChoice choice{.all = !named.empty(), .configured = named.empty()};
  if (choice.all && named != "all") choice.names = comm::split_parts(named);
  const forecast::GivenSamples samples{shape_called(options.text("sample")), options.integer("classes")};
  forecast::StepLoad load = source.load(source.config, samples);
  const forecast::Forecaster forecaster(
      source.changes.empty() ? load : source.load(source.measured_config, samples), source.measured,
      overrides);
  load.batch = forecast_batch(source).value_or(load.batch);
  const forecast::Machine machine = forecaster.machine(load, source.scaling);
  forecast::Forecast all{.checks = forecaster.checks(), .notes = source_notes(source)};
  std::optional<Error> impossible;
  for (const std::int64_t count : options.integers("ranks")) {
    const int ranks = static_cast<int>(count);
    if (const std::optional<Error> error = forecast::obstacle(load, source.scaling, ranks)) {
      impossible = error;
      all.notes.push_back("No forecast for " + scaling::ranks_text(ranks) + ": " + error->what() + ".");
      continue;
    }
    const auto rows =
        forecaster.forecast(load, source.scaling, ranks, choice, source.changes.empty() && named.empty());
    all.rows.insert(all.rows.end(), rows.begin(), rows.end());
    if (words->count("links") > 0)
      all.links.push_back(forecast::sensitivity(load, machine, rows.front(), choice));
  }
  if (all.rows.empty() && impossible) throw Error(*impossible);
  std::ranges::move(forecast::batch_notes(load, all.rows), std::back_inserter(all.notes));
  std::ranges::move(forecaster.notes(all.rows), std::back_inserter(all.notes));
  add_extrapolation_note(source.measured, all);
  std::printf("%s", forecast::forecast_table(load, machine, all).c_str());
  write_json(path_word(*words, "json"), forecast::forecast_json(load, machine, all));
  return 0;
}

}  // namespace

const Command kForecast{"forecast", "predict step time and scaling efficiency at any number of ranks",
                        run_forecast};

}  // namespace lockstep::cli
