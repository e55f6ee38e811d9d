// docs/benchmarks/large-jobs.md holds what the forecast says of trainings that were published. With
// LOCKSTEP_WRITE_DOCS=1 the test writes the table anew instead of comparing.
#include <gtest/gtest.h>
#include <spdlog/fmt/fmt.h>

#include <cmath>
#include <cstdlib>
#include <fstream>
#include <iterator>

#include "analysis/forecast/forecast.h"
#include "comm/link_text.h"
#include "tests/support/paths.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::forecast::forecast_page_test {
namespace {

using namespace trainer;

const std::string kPage = source_path("docs/benchmarks/large-jobs.md");
const std::string kBegin = "<!-- published -->\n";
const std::string kEnd = "<!-- end of published -->";

/// One for all: the standard deviation of computing times over ranks.
constexpr double kJitter = 0.02;

struct Published {
  std::string training;
  std::string model;  ///< YAML
  std::string gradients;
  std::string link, inside;
  std::string schedule;
  int ranks_per_node, ranks;
  double compute_ms;
  double efficiency;  ///< as published
};

const Published kPublished[] = {
    {"ResNet-101, Horovod", "{name: resnet, resnet: {depth: 101}}", "f32", "25Gbit,5us", "10GB,5us", "ring",
     4, 512, 495, 0.90},
    {"VGG-16, Horovod", "vgg16", "f32", "25Gbit,5us", "10GB,5us", "ring", 4, 512, 416, 0.68},
    {"DeepLabv3+, SC18", "{name: resnet, resnet: {depth: 101}}", "f32", "200Gbit,2us", "50GB,2us",
     "hierarchical", 6, 27360, 1000, 0.907},
    {"ResNet-50, 74.7 s", "{name: resnet, resnet: {depth: 50}}", "bf16", "200Gbit,2us", "50GB,2us",
     "hierarchical", 4, 2048, 29, 1.73e6 / 2048 / 1376},
};

double forecast_of(const Published& each) {
  const Config config =
      Config::parse("model: " + each.model + "\ndata: {files: []}\nbatch: {per_rank: 32, microbatch: 32}\n" +
                        "train: {steps: 1, gradients: " + each.gradients +
                        "}\nrate: {peak: 0.1}\nexchange: {bucket_mib: 64}\n",
                    "published", {}, config_schema());
  const Machine machine{.across = comm::parse_link(each.link),
                        .inside = comm::parse_link(each.inside),
                        .ranks_per_node = each.ranks_per_node,
                        .compute_s = each.compute_ms * 1e-3,
                        .jitter = kJitter};
  return forecast(load_of(config), machine, each.ranks, {.names = {each.schedule}}).front().efficiency;
}

std::string table() {
  std::string text =
      "\n| training | GPUs | compute (ms) | inter-node link | algorithm | published (%) | forecast (%) | "
      "error "
      "|\n"
      "|---|---|---|---|---|---|---|---|\n";
  for (const Published& each : kPublished) {
    const double efficiency = forecast_of(each);
    text += fmt::format("| {} | {} | {} | {} | `{}` | {:.1f} | {:.1f} | {:+.0f} % |\n", each.training,
                        each.ranks, each.compute_ms, each.link, each.schedule, 100 * each.efficiency,
                        100 * efficiency, 100 * (efficiency / each.efficiency - 1));
  }
  return text + "\n";
}

TEST(ForecastPage, holds_the_forecasts_of_published_trainings) {
  std::ifstream in(kPage);
  const std::string page{std::istreambuf_iterator<char>(in), {}};
  const auto begin = page.find(kBegin);
  const auto end = page.find(kEnd);
  ASSERT_TRUE(begin != std::string::npos && end != std::string::npos && begin < end);
  const std::string wanted = page.substr(0, begin + kBegin.size()) + table() + page.substr(end);
  if (std::getenv("LOCKSTEP_WRITE_DOCS") != nullptr) {
    std::ofstream(kPage) << wanted;
    return;
  }
  EXPECT_EQ(page, wanted) << "write it anew: LOCKSTEP_WRITE_DOCS=1";
}

}  // namespace
}  // namespace lockstep::forecast::forecast_page_test
