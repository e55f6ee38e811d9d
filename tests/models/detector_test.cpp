// The detector: its published size, its grid, the assignment of boxes to cells, its losses and its decoder.
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <numbers>

#include "model_support.h"
#include "models/ops/box_cells.h"
#include "models/ops/reference/backend.h"
#include "tests/support/refusal.h"
#include "whole_graph.h"

namespace lockstep::models::detector_test {
namespace {

using Row = std::array<double, 5>;
using Raw = std::array<double, 8>;  // two classes

Graph with_decoder(const Given& given, const Task& task, std::int64_t microbatch = 1) {
  const OpSpec loss = loss_for(task);
  return build_graph(*make_model("detector", given), task, microbatch, &loss, {.reconstruction = 10});
}
const Shape& output_of(const Graph& graph, std::size_t head) {
  return graph.values()[static_cast<std::size_t>(graph.heads()[head].prediction)].shape;
}

TEST(Detector, preset_racah_has_the_published_size) {
  const Task task = frames({16, 768, 1152}, 4, 15);
  const Graph plain = graph_of("detector", {{"preset", "racah"}}, task);
  EXPECT_EQ(parameters_of(plain), 66'528'138);
  EXPECT_EQ(output_of(plain, 0), (Shape{1, 8, std::int64_t{12} * 18}));
  EXPECT_EQ(plain.heads().size(), 1U);

  const Graph both = with_decoder({{"preset", "racah"}}, frames({16, 768, 768}, 4, 15));
  EXPECT_EQ(parameters_of(both), 66'528'138);
  const auto backend = make_reference_backend<float>({});
  double flops = 0;
  for (const NodeReport& node : make_executor(both, *backend, {.plan_only = true})->report())
    flops += node.work.forward_flops + node.work.backward_flops;
  // 2 x 25 x cells x inputs x outputs per stage. Each runs six times, except for the gradient of the input.
  const double first = 50.0 * 384 * 384 * 16 * 128;
  const double others = 50.0 * (192.0 * 192 * 128 * 256 + 96.0 * 96 * 256 * 512 + 48.0 * 48 * 512 * 768 +
                                24.0 * 24 * 768 * 1024 + 12.0 * 12 * 1024 * 1280);
  EXPECT_NEAR(flops / (5 * first + 6 * others), 1, 1e-3);
}

TEST(Detector, any_input_size_is_covered_and_reconstructed) {
  for (const Shape& input : {Shape{2, 1, 1}, Shape{2, 13, 24}, Shape{2, 31, 6}}) {
    const Graph graph =
        with_decoder({{"channels", "[3, 4, 5]"}, {"strides", "[2, 3, 2]"}}, frames(input, 1), 2);
    EXPECT_EQ(output_of(graph, 0), (Shape{2, 5, (input[1] + 5) / 6 * ((input[2] + 5) / 6)}));
    EXPECT_EQ(output_of(graph, 1), (Shape{2, 2, input[1], input[2]}));
  }
}

TEST(Detector, rejects_what_does_not_fit) {
  const auto build = [](const char* model, const Given& given, const Task& task, const char* loss) {
    return [=] {
      const OpSpec spec = make_loss(loss);
      static_cast<void>(build_graph(*make_model(model, given), task, 2, &spec));
    };
  };
  const Task boxed = frames({2, 8, 8}, 3), classes = images({2, 8, 8}, 3);
  expect_error(Fault::config, {"'mse'", "with boxes"}, build("detector", {}, boxed, "mse"));
  expect_error(Fault::config, {"does not predict"}, build("cnn", {}, boxed, "detection"));
  expect_error(Fault::config, {"predicts boxes"}, build("detector", {}, classes, "detection"));
  expect_error(Fault::config, {"without boxes"}, build("cnn", {}, classes, "detection"));
  expect_error(Fault::config, {"must be odd"}, build("detector", {{"kernel", "4"}}, boxed, "detection"));
  expect_error(Fault::config, {"2 values for 3 stages"},
               build("detector", {{"strides", "[2, 2]"}}, boxed, "detection"));
  expect_error(Fault::config, {"only 3 stages"}, build("detector", {{"top_down", "3"}}, boxed, "detection"));
}

constexpr BoxGrid kGrid{.stride = 4, .anchor = 8};

/// The class of each cell's box on a grid of 4 x 5 cells, or '.'.
std::string assignment(float radius, const std::vector<Row>& rows) {
  const boxes::Extents extents{4, 5, 9};
  std::vector<double> target;
  for (const Row& row : rows) target.insert(target.end(), row.begin(), row.end());
  std::string map;
  for (std::int64_t i = 0; i < extents.cells(); ++i) {
    const double* box = boxes::assigned_box({.radius = radius, .grid = kGrid}, extents,
                                            boxes::cell_of(extents, i), target.data(), std::ssize(rows));
    map += i > 0 && i % 5 == 0 ? " " : "";
    map += box == nullptr ? "." : std::to_string(static_cast<int>(box[4]));
  }
  return map;
}

TEST(BoxAssignment, takes_the_cell_of_the_centre_and_those_near_it_inside_the_box) {
  EXPECT_EQ(assignment(0, {{0, 0, 12, 20, 1}}), "..... ..1.. ..... .....");
  EXPECT_EQ(assignment(1.5F, {{0, 0, 12, 20, 1}}), ".111. .111. .111. .....");
  EXPECT_EQ(assignment(1.5F, {{4, 0, 5, 20, 1}}), "..... .111. ..... .....");
  EXPECT_EQ(assignment(0, {{0, 0, 8, 8, 1}}), "..... .1... ..... .....");  // a centre on a corner
  EXPECT_EQ(assignment(0, {{14, 18, 30, 30, 2}, {-9, -9, 1, 1, 3}}), "3.... ..... ..... ....2");
  EXPECT_EQ(assignment(9, {{-1, -1, -1, -1, -1}, {0, 0, 8, 8, 9}, {4, 4, 4, 8, 1}}),
            "..... ..... ..... .....");
}

TEST(BoxAssignment, does_not_depend_on_the_order_of_rows) {
  // All are centred in one cell. The first is off its middle, the second is larger, and the last two tie.
  std::vector<Row> rows{{4, 4, 6, 6, 1}, {0, 0, 12, 12, 2}, {4, 4, 8, 8, 4}, {4, 4, 8, 8, 3}};
  std::ranges::sort(rows);
  do {
    ASSERT_EQ(assignment(1.5F, rows), "222.. 232.. 222.. .....");
  } while (std::ranges::next_permutation(rows).found);
}

double loss_at(const BoxLoss& loss, const Raw& raw, const double* box, Raw& gradient) {
  return boxes::cell_loss(
      loss, 2, {{1, 2}}, box, [&](int c) { return raw[static_cast<std::size_t>(c)]; },
      [&](int c, double slope) { gradient[static_cast<std::size_t>(c)] = slope; });
}

TEST(BoxLosses, have_the_values_of_their_formulas) {
  constexpr double kLn2 = std::numbers::ln2;
  const Row box{2, 8, 10, 24, 1};  // zeros predict (2, 6, 10, 14)
  const BoxLoss racah{.background_weight = 0.5F, .grid = kGrid};
  Raw gradient{};
  EXPECT_DOUBLE_EQ(loss_at(racah, {}, nullptr, gradient), 0.5 * kLn2);
  EXPECT_DOUBLE_EQ(loss_at(racah, {}, box.data(), gradient), 5 * 1.0 + 7 * 0.5 + 2 * kLn2);
  const BoxLoss giou{.giou = true, .radius = 1, .box_weight = 3, .grid = kGrid};
  EXPECT_DOUBLE_EQ(loss_at(giou, {}, box.data(), gradient), (3 * (1 - 48.0 / 144) + 2 * kLn2) / 4);
  EXPECT_DOUBLE_EQ(gradient[boxes::kObject], (0.5 - 48.0 / 144) / 4);
  const Raw extreme{1e4, -1e4, 1e4, -1e4, 1e4, -1e4, 1e4, -1e4};
  EXPECT_TRUE(std::isfinite(loss_at(giou, extreme, box.data(), gradient)));
  EXPECT_TRUE(std::isnan(loss_at(giou, {NAN}, box.data(), gradient)));
}

TEST(BoxLosses, giou_gradient_is_the_slope) {
  const BoxLoss loss{.giou = true, .box_weight = 3, .grid = kGrid};
  // At an object logit of 0, the loss does not depend on the objectness target, which has no gradient.
  const Raw raw{0.2, -0.3, 0.1, 0.4, 0.7, 0.7, 0.5, -1};
  for (const Row& box : {Row{3, 7, 12, 20, 0}, {5, 8, 7, 10, 1}, {-5, -5, 30, 30, 1}, {20, 6, 25, 9, 0}}) {
    Raw gradient{}, unused{};
    loss_at(loss, raw, box.data(), gradient);
    for (std::size_t i = 0; i < raw.size(); ++i) {
      Raw ahead = raw, behind = raw;
      ahead[i] += 1e-6;
      behind[i] -= 1e-6;
      const double change =
          loss_at(loss, ahead, box.data(), unused) - loss_at(loss, behind, box.data(), unused);
      EXPECT_NEAR(gradient[i], change / 2e-6, 1e-7) << i;
    }
  }
}

TEST(Detector, tied_gradients_are_complete_when_reported_and_survive_recomputation) {
  const Graph graph =
      with_decoder({{"preset", "racah"}, {"channels", "[3, 4, 2]"}}, frames({2, 21, 14}, 2), 2);
  testing::WholeGraph whole(graph), recomputed(graph, {.recompute = true});
  std::ranges::fill(whole.gradients, 77);  // overwritten, also the biases of tied weights
  whole.forward();
  std::vector<std::pair<int, std::vector<double>>> reported;
  whole.backward([&](int complete) {
    whole.stream().synchronize();
    reported.emplace_back(complete, whole.gradients);
  });
  recomputed.forward();
  recomputed.backward();
  ASSERT_GT(reported.size(), 3U);
  for (const auto& [complete, then] : reported)
    for (const Slot& slot :
         whole.executor().parameter_layout().slots().first(static_cast<std::size_t>(complete)))
      EXPECT_TRUE(std::equal(then.begin() + slot.offset, then.begin() + slot.offset + slot.stored_count,
                             recomputed.gradients.begin() + slot.offset))
          << slot.name;
}

}  // namespace
}  // namespace lockstep::models::detector_test
