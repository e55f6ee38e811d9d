// lockstep forecast RECIPE --compute-ms 45 [--ranks 2,8,64,512] [--link 100Gbit,2us] ...
#include "tools/forecast/forecast.h"

#include <algorithm>
#include <cstdio>
#include <fstream>
#include <iterator>

#include "cli/bench_compress.h"
#include "cli/command.h"
#include "cli/config_file.h"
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
     "milliseconds that one rank computes in a step; `lockstep bench step` or a run on one rank measures "
     "them",
     "(0,inf)"},
    {"ranks", SettingType::integers, "[2, 8, 64, 512]", "numbers of ranks: 2,8,64", "[1,100000]"},
    {"link", SettingType::text, "100Gbit,2us", "speed and latency of the link of a node"},
    {"measured", SettingType::text, "",
     "take the link from this file of `lockstep bench allreduce --json`, measured between nodes"},
    {"ranks-per-node", SettingType::integer, "1", "ranks that share a node and its link", "[1,inf)"},
    {"inside", SettingType::text, "100GB,2us", "the link between two ranks of a node"},
    {"fabric", SettingType::text, "full",
     "between nodes: full, fat_tree, dragonfly or torus; with settings: fat_tree:leaf=32,oversubscription=2"},
    {"schedule", SettingType::text, "",
     "all, or a list such as ring,double_tree:segment=65536, instead of the fastest alone"},
    {"mode", SettingType::text, "weak",
     "weak: every rank has this work; strong: the ranks share it, and one rank alone takes --compute-ms",
     "weak|strong"},
    {"jitter", SettingType::real, "0",
     "how much computing time varies from rank to rank: standard deviation as a part of it", "[0,1]"},
    {"sample", SettingType::text, "", "shape of a sample where there is no data set: 3x224x224"},
    {"classes", SettingType::integer, "0", "labels or vocabulary where there is no data set; 0: as usual",
     "[0,inf)"},
};

cxxopts::Options forecast_usage() {
  cxxopts::Options options(
      "lockstep forecast",
      "Predicts step time and efficiency of a recipe at numbers of ranks that you do not "
      "have.\nNeeds no data set, no GPU and no other rank.\n");
  options.positional_help("CONFIG.yaml").show_positional_help();
  auto add = options.add_options();
  add("config", "the recipe that names the model", cxxopts::value<std::string>());
  add("s,set", "override a key of the config", cxxopts::value<std::vector<std::string>>());
  for (const Setting& setting : kOptions) {
    std::string meaning(setting.meaning);
    if (setting.fallback != nullptr && *setting.fallback != 0)
      meaning += " (default: " + std::string(setting.fallback) + ")";
    add(std::string(setting.key), meaning, cxxopts::value<std::string>());
  }
  add("links", "also tell the efficiency with slower and faster links");
  add("json", "also write the forecast to this file", cxxopts::value<std::string>()->default_value(""));
  add("h,help", "this text");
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
      throw Error(Fault::config, "'" + text + "' is not the shape of a sample", "write 3x224x224");
    extents.push_back(*extent);
    from = end + 1;
  }
  return Shape(extents);
}

/// Of a node: as given or as measured.
comm::MeasuredLink link_of(const Options& options) {
  const std::string file = expand_path(options.text("measured"));
  if (file.empty()) return {.line = comm::link_called(options.text("link"))};
  if (options.given("link"))
    throw Error(Fault::config, "--link and --measured both tell the link", "give one of them");
  std::ifstream in(file);
  if (!in) throw Error(Fault::config, "cannot read '" + file + "'", "check the path of --measured");
  const comm::MeasuredLink link = comm::measured_link({std::istreambuf_iterator<char>(in), {}}, file);
  std::printf("# link measured between %d ranks; it tells half of the sums within %.0f %%\n", link.ranks,
              100 * link.error);
  return link;
}

trainer::Machine machine_of(const Options& options) {
  const comm::MeasuredLink link = link_of(options);
  return {.across = link.line,
          .inside = comm::link_called(options.text("inside")),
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
  const trainer::Machine machine = machine_of(options);
  const std::string named = options.text("schedule");
  trainer::ScheduleChoice choice{.all = !named.empty()};
  if (choice.all && named != "all") choice.names = comm::split_parts(named);
  const trainer::StepLoad load = trainer::load_of(
      load_config(*words),
      {.input = shape_called(options.text("sample")), .classes = options.integer("classes")});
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

const Command kForecast{"forecast", "predict the step at numbers of ranks that you do not have",
                        run_forecast};

}  // namespace lockstep::programs
