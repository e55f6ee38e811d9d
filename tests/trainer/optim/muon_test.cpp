// Muon against its published equations, written a second time here in double; what counts as a matrix;
// factors of the weight decay.
#include <algorithm>
#include <array>
#include <cmath>
#include <map>

#include "core/random.h"
#include "models/zoo/model.h"
#include "tests/trainer/optim/optimizer_rig.h"
#include "trainer/device/cpu/orthogonal.h"

namespace lockstep::trainer::muon_test {
namespace {

struct Matrix {
  std::int64_t rows = 0, columns = 0;
  std::vector<double> elements;
  [[nodiscard]] double at(std::int64_t i, std::int64_t j) const {
    return elements[static_cast<std::size_t>(i * columns + j)];
  }
};

Matrix transposed(const Matrix& a) {
  Matrix b{a.columns, a.rows, {}};
  for (std::int64_t i = 0; i < b.rows; ++i)
    for (std::int64_t j = 0; j < b.columns; ++j) b.elements.push_back(a.at(j, i));
  return b;
}
Matrix product(const Matrix& a, const Matrix& b) {
  Matrix c{a.rows, b.columns, {}};
  for (std::int64_t i = 0; i < c.rows; ++i)
    for (std::int64_t j = 0; j < c.columns; ++j) {
      double sum = 0;
      for (std::int64_t k = 0; k < a.columns; ++k) sum += a.at(i, k) * b.at(k, j);
      c.elements.push_back(sum);
    }
  return c;
}

/// As Jordan et al. print it: X is divided by its norm, then five times a X + b A X + c A A X with A = X X'.
Matrix orthogonal(Matrix x) {
  double squares = 0;
  for (double each : x.elements) squares += each * each;
  for (double& each : x.elements) each /= std::sqrt(squares);
  for (int i = 0; i < 5; ++i) {
    const Matrix gram = product(x, transposed(x)), once = product(gram, x), twice = product(gram, once);
    for (std::size_t k = 0; k < x.elements.size(); ++k)
      x.elements[k] = 3.4445 * x.elements[k] - 4.7750 * once.elements[k] + 2.0315 * twice.elements[k];
  }
  return x;
}

std::vector<float> normals(std::int64_t count, std::uint64_t seed) {
  const RandomSource random(seed, "matrix", 0);
  std::vector<float> numbers(static_cast<std::size_t>(count));
  for (std::size_t i = 0; i < numbers.size(); ++i) numbers[i] = random.normal(i);
  return numbers;
}

constexpr std::array<std::array<std::int64_t, 2>, 9> kShapes{
    {{1, 1}, {1, 7}, {7, 1}, {5, 3}, {3, 5}, {33, 64}, {97, 32}, {64, 64}, {31, 130}}};

TEST(Orthogonal, follows_the_published_iteration_at_any_shape) {
  Orthogonal own;
  for (const auto& [rows, columns] : kShapes) {
    std::vector<float> matrix = normals(rows * columns, 3);
    const Matrix expected = orthogonal({rows, columns, {matrix.begin(), matrix.end()}});
    own.apply(matrix, rows, columns, 5);
    for (std::size_t i = 0; i < matrix.size(); ++i)
      ASSERT_NEAR(matrix[i], expected.elements[i], 2e-4) << rows << " x " << columns;
  }
}

TEST(Orthogonal, brings_every_singular_value_near_one) {
  std::vector<float> matrix = normals(std::int64_t{16} * 256, 1);
  Orthogonal().apply(matrix, 16, 256, 5);
  const Matrix x{16, 256, {matrix.begin(), matrix.end()}}, gram = product(x, transposed(x));
  for (std::int64_t i = 0; i < 16; ++i) {
    EXPECT_GT(gram.at(i, i), 0.4);
    EXPECT_LT(gram.at(i, i), 1.6);
    for (std::int64_t j = 0; j < i; ++j) EXPECT_LT(std::abs(gram.at(i, j)), 0.35);
  }
}

TEST(Orthogonal, leaves_zeros_alone) {
  std::vector<float> zeros(12, 0.0f);
  Orthogonal().apply(zeros, 3, 4, 5);
  EXPECT_EQ(zeros, std::vector<float>(12, 0.0f));
}

/// One slot of `stacked` matrices of 6 x 4 beside another kind of parameter.
double largest_difference(const Pairs& settings, double momentum, bool nesterov, double reach, int stacked) {
  OptimizerRig rig(
      {{"m.weight", Shape{std::int64_t{6} * stacked, 4}, {}, true, stacked}, {"m.bias", Shape{6}, {}, false}},
      "muon", settings);
  const std::vector<float> start = rig.value("m.weight");
  std::vector<double> w(start.begin(), start.end()), m(w.size());
  double largest = 0;
  for (int t = 0; t < 4; ++t) {
    rig.step({.step = t, .rate = 0.1f, .gradient_scale = 0.25f, .clip_factor = t == 1 ? 0.5f : 1.0f}, t);
    const std::vector<float> gradient = rig.gradient("m.weight"), values = rig.value("m.weight");
    for (int s = 0; s < stacked; ++s) {
      Matrix u{6, 4, {}};
      for (std::size_t i = 24U * static_cast<std::size_t>(s); u.elements.size() < 24; ++i) {
        const double g = static_cast<double>(gradient[i]) * (t == 1 ? 0.125 : 0.25);
        m[i] = momentum * m[i] + g;
        u.elements.push_back(nesterov ? g + momentum * m[i] : m[i]);
      }
      const Matrix direction = orthogonal(u);
      for (std::size_t k = 0; k < 24; ++k) {
        const std::size_t i = 24U * static_cast<std::size_t>(s) + k;
        w[i] -= 0.1 * (reach * direction.elements[k] + 0.5 * w[i]);
        largest = std::max(largest, std::abs(w[i] - static_cast<double>(values[i])));
      }
    }
  }
  return largest;
}

TEST(Muon, follows_jordan_and_liu) {
  const Pairs decay{{"weight_decay", "0.5"}};
  const double as_adamw = 0.2 * std::sqrt(6.0);
  EXPECT_LT(largest_difference(decay, 0.95, true, as_adamw, 1), 1e-4);
  EXPECT_LT(largest_difference(decay, 0.95, true, as_adamw, 3), 1e-4);
  EXPECT_LT(largest_difference({{"weight_decay", "0.5"}, {"reach", "spectral"}, {"nesterov", "false"}}, 0.95,
                               false, std::sqrt(1.5), 1),
            1e-4);
  EXPECT_GT(largest_difference(decay, 0.9, true, as_adamw, 1), 1e-3) << "negative control";
}

TEST(Muon, other_slots_follow_adamw_or_sgd) {
  const std::vector<SlotSpec> slots{{"m.weight", Shape{6, 4}, {}, true, 1}, {"wte.weight", Shape{9, 4}}};
  const Pairs adam{{"beta2", "0.95"}},
      sgd{{"momentum", "0.95"}, {"nesterov", "true"}, {"weight_decay", "0.01"}, {"decoupled", "true"}};
  OptimizerRig muon(slots, "muon"), adamw(slots, "adamw", adam);
  OptimizerRig plain(slots, "muon", {{"others", "sgd"}}), descent(slots, "sgd", sgd);
  for (int t = 0; t < 3; ++t)
    for (OptimizerRig* rig : {&muon, &adamw, &plain, &descent}) rig->step({.step = t, .rate = 0.1f}, t);
  EXPECT_EQ(muon.value("wte.weight"), adamw.value("wte.weight"));
  EXPECT_EQ(plain.value("wte.weight"), descent.value("wte.weight"));
  EXPECT_NE(muon.value("m.weight"), adamw.value("m.weight"));
}

TEST(DecayFactor, multiplies_the_decay_of_its_slot_with_every_optimizer) {
  for (const auto& row : optimizers().rows()) {
    if (std::ranges::none_of(row.settings, [](const Setting& each) { return each.key == "weight_decay"; }))
      continue;
    const auto slots = [](float factor) {
      return std::vector<SlotSpec>{{"a.weight", Shape{6, 4}, {}, true, 1, factor},
                                   {"b.weight", Shape{5, 3}, {}, true, 0, factor}};
    };
    const std::string name(row.name);
    OptimizerRig halved(slots(0.5f), name, {{"weight_decay", "0.5"}});
    OptimizerRig half(slots(1), name, {{"weight_decay", "0.25"}}),
        whole(slots(1), name, {{"weight_decay", "0.5"}});
    for (int t = 0; t < 3; ++t)
      for (OptimizerRig* rig : {&halved, &half, &whole}) rig->step({.step = t, .rate = 0.125f}, t);
    EXPECT_EQ(halved.store().parameter_hash(), half.store().parameter_hash()) << name;
    EXPECT_NE(halved.store().parameter_hash(), whole.store().parameter_hash()) << name;
  }
}

std::map<std::string, int> matrices_of(const std::string& model, const models::Task& task) {
  const auto& row = models::models().row(model);
  models::GraphBuilder builder(2);
  models::models().create(model, Options::of(row.settings))->build(builder, task);
  std::map<std::string, int> found;
  const models::Graph graph = std::move(builder).finish();
  for (const auto& parameter : graph.parameters()) found[parameter.name] = parameter.matrices;
  return found;
}

TEST(Matrices, are_weights_between_hidden_features) {
  auto gpt =
      matrices_of("gpt2", {.input = Shape{8}, .input_dtype = Dtype::i32, .target = Shape{8}, .classes = 11});
  EXPECT_EQ(gpt["transformer.h.0.attn.c_attn.weight"], 3);
  EXPECT_EQ(gpt["transformer.h.0.mlp.c_proj.weight"], 1);
  for (const char* other : {"transformer.wte.weight", "transformer.wpe.weight", "transformer.ln_f.weight",
                            "transformer.h.0.attn.c_attn.bias"})
    EXPECT_EQ(gpt[other], 0) << other;
  auto resnet = matrices_of("resnet", {.input = Shape{3, 32, 32}, .target = Shape{}, .classes = 10});
  EXPECT_EQ(resnet["layer1.0.conv1.weight"], 1);
  EXPECT_EQ(resnet["fc.weight"], 0);
  EXPECT_EQ(resnet["bn1.weight"], 0);
}

}  // namespace
}  // namespace lockstep::trainer::muon_test
