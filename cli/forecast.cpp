// lockstep forecast RECIPE --compute-ms 45 [--ranks 2,8,64,512] [--link 100Gbit,2us] ...
#include "tools/forecast/forecast.h"

#include <algorithm>
#include <cstdio>
#include <fstream>
#include <iterator>

#include "cli/bench_compress.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "comm/forecast/link_text.h"
#include "comm/forecast/measured_link.h"
#include "comm/named.h"
#include "core/config/setting_value.h"
#include "core/system/path_text.h"
#include "tools/forecast/report.h"
#include "trainer/setup/config_change.h"

namespace lockstep::programs {

namespace {

/// The options that have a value, checked like settings.
constexpr Setting kOptions[] = {
    {"compute-ms", SettingType::real, nullptr,
     "compute time per step on one rank, in ms; measure it with `lockstep bench step` or a single-rank run",
     "(0,inf)"},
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
     "all-reduce algorithms to show: all, or a list such as ring,double_tree:segment=65536 (default: only "
     "the fastest)"},
    {"mode", SettingType::text, "weak",
     "scaling mode: weak (every rank computes for --compute-ms) or strong (that work is divided among the "
     "ranks)",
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
      "Predicts the step time and scaling efficiency of a config at any number of ranks.\n"
      "Runs in a single process and needs no dataset or GPU.\n");
  options.positional_help("CONFIG.yaml").show_positional_help();
  auto add = options.add_options();
  add("config", "config that defines the model", cxxopts::value<std::string>());
  add("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>());
  for (const Setting& setting : kOptions) {
    std::string meaning(setting.meaning);
    if (setting.fallback != nullptr && *setting.fallback != 0)
      meaning += " (default: " + std::string(setting.fallback) + ")";
    add(std::string(setting.key), meaning, cxxopts::value<std::string>());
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
    given.emplace_back(name, setting.type == SettingType::text ? trainer::quoted(text)
                             : is_list(setting.type)           ? "[" + text + "]"
                                                               : text);
  }
  return Options::of(kOptions, given, "the command line");
}

/// "3x224x224"
Shape shape_called(const std::string& text) {
  std::vector<std::int64_t> extents;
  for (std::size_t from = 0; from < text.size();) {
    const std::size_t end = std::min(text.find('x', from), text.size());
    const std::optional<std::int64_t> extent = read_integer(text.substr(from, end - from));
    if (!extent || *extent < 1 || end + 1 == text.size())
      throw Error(Fault::config, "'" + text + "' is not a valid sample shape", "use the form 3x224x224");
    extents.push_back(*extent);
    from = end + 1;
  }
  return Shape(extents);
}

/// Of a node: as given or as measured.
comm::MeasuredLink link_of(const Options& options) {
  const std::string file = expand_path(options.text("measured"));
  if (file.empty()) return {.line = comm::parse_link(options.text("link"))};
  if (options.given("link"))
    throw Error(Fault::config, "--link and --measured cannot be combined", "pass only one of them");
  std::ifstream in(file);
  if (!in) throw Error(Fault::config, "cannot read '" + file + "'", "check the path of --measured");
  const comm::MeasuredLink link = comm::measured_link({std::istreambuf_iterator<char>(in), {}}, file);
  std::printf("# link measured between %d ranks; median error of the fitted all-reduce times: %.0f %%\n",
              link.ranks, 100 * link.error);
  return link;
}

trainer::Machine machine_of(const Options& options) {
  const comm::MeasuredLink link = link_of(options);
  return {.across = link.line,
          .inside = comm::parse_link(options.text("inside")),
          .ranks_per_node = static_cast<int>(options.integer("ranks-per-node")),
          .fabric = options.text("fabric"),
          .crowding = link.crowding,
          .compute_s = options.real("compute-ms") * 1e-3,
          .jitter = options.real("jitter"),
          .scaling = options.text("mode") == "weak" ? trainer::Scaling::weak : trainer::Scaling::strong};
}

int run_forecast(Context& context) {
  if (!context.works_alone()) return 0;
  const auto words = parse_bench(forecast_usage(), context);
  if (!words) return 0;
  const Options options = checked(*words);
  const Config config = load_config(*words);
  load_python_model(context, config);
  const trainer::Machine machine = machine_of(options);
  const std::string named = options.text("schedule");
  trainer::ScheduleChoice choice{.all = !named.empty()};
  if (choice.all && named != "all") choice.names = comm::split_parts(named);
  const trainer::StepLoad load = trainer::load_of(
      config, {.input = shape_called(options.text("sample")), .classes = options.integer("classes")});
  trainer::Forecast all;
  for (const std::int64_t ranks : options.integers("ranks")) {
    std::ranges::move(trainer::forecast(load, machine, static_cast<int>(ranks), choice),
                      std::back_inserter(all.rows));
    if (words->count("links") > 0)
      all.links.push_back(trainer::sensitivity(load, machine, static_cast<int>(ranks), choice));
  }
  std::printf("%s", trainer::forecast_table(load, machine, all).c_str());
  write_json(path_word(*words, "json"), trainer::forecast_json(load, machine, all));
  return 0;
}

}  // namespace

const Command kForecast{"forecast", "predict step time and scaling efficiency at any number of ranks",
                        run_forecast};

}  // namespace lockstep::programs
