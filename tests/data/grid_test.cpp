// Joined files are aligned by their coordinates, or rejected.
#include "data/grid.h"

#include <random>

#include "data/inference/sample_schema.h"
#include "data/schema/cf/grid_alignment.h"
#include "grid_files.h"
#include "tests/support/refusal.h"

namespace lockstep::data::grid_test {
namespace {

class Grids : public SampleFiles {
 protected:
  std::unique_ptr<Dataset> fields(const std::vector<std::string>& files, const Given& given = {},
                                  const Dataset* trained = nullptr) {
    return open_all(files, given, "/", trained, Targets::numbers);
  }
  /// Three samples.
  static std::vector<std::byte> stored(const Dataset& set, const std::string& name, std::int64_t first = 0) {
    std::vector<std::byte> bytes;
    read_tensor(set, tensor_index(set, name), std::vector{first, first + 1, first + 2}, bytes);
    return bytes;
  }
};

TEST_F(Grids, variables_are_aligned_in_any_order_of_axes_and_positions) {
  std::mt19937 random(34);
  put_field(fresh(), {"input"}, {});
  for (int i = 0; i < 16; ++i) {
    FieldLayout layout{.lon = {-180, -90, 0, 90}, .transposed = i % 2 == 1, .hours = i % 4 > 1};
    for (auto* values : {&layout.days, &layout.lat, &layout.lon})
      std::shuffle(values->begin(), values->end(), random);
    put_field(fresh("b.h5"), {"target"}, layout);
    const auto set = fields({"a.h5", "b.h5"});
    EXPECT_EQ(stored(*set, "target"), stored(*set, "input")) << i;
    EXPECT_TRUE(has_note(*set, "reordered"));
  }
  put_field(fresh("b.h5"), {"target"}, {});
  EXPECT_FALSE(has_note(*fields({"a.h5", "b.h5"}), "reordered"));
}

TEST_F(Grids, later_files_evaluation_and_prediction_follow_the_first_file) {
  put_field(fresh(), {"input", "target"}, {});
  put_field(fresh("b.h5"), {"input", "target"}, {.lat = {70, 55, 45, 35}});
  const auto set = fields({"a.h5", "b.h5"});
  SampleSchema known(SampleSchema(*set, loader_options()).to_text(), "a run");
  for (const char* name : {"input", "target"}) {
    EXPECT_NE(stored(*fields({"b.h5"}), name), stored(*set, name));
    EXPECT_EQ(stored(*set, name, 3), stored(*set, name));
    EXPECT_EQ(stored(*fields({"b.h5"}, {}, &known), name), stored(*set, name));
  }
  known.ask(open_unlabelled_arrays({folder_.file("b.h5")}, known, {.settings = loader_options()}));
  EXPECT_EQ(stored(known, "input"), stored(*set, "input"));
}

TEST_F(Grids, samples_of_another_region_are_accepted_with_a_note) {
  put_field(fresh(), {"input", "target"}, {});
  put_field(fresh("b.h5"), {"input", "target"}, {.lat = {35, 46, 55, 70}});
  const auto held_out = fields({"b.h5"}, {}, fields({"a.h5"}).get());
  EXPECT_TRUE(has_note(*held_out, "coordinate 'lat'"));
  EXPECT_EQ(held_out->sample()[1].grid->find("latitude")->values[1], 46);
  const auto tiles = fields({"a.h5", "b.h5"});
  EXPECT_TRUE(has_note(*tiles, "coordinate 'lat'"));
  expect_error(Fault::data, {"area weights"}, [&] { (void)area_weights(*tiles->sample()[1].grid); });
  put_field(fresh("c.h5"), {"input", "target"}, {.lat = {35.001, 45, 55, 70}});
  EXPECT_FALSE(has_note(*fields({"a.h5", "c.h5"}), "coordinate 'lat'"));
}

TEST_F(Grids, target_at_other_positions_is_rejected_unless_allowed) {
  put_field(fresh(), {"input"}, {});
  put_field(fresh("b.h5"), {"target"}, {.lat = {35, 46, 55, 70}});
  expect_error(Fault::data, {"coordinate 'lat'", "a.h5", "b.h5"}, [&] { (void)fields({"a.h5", "b.h5"}); });
  EXPECT_EQ(fields({"a.h5", "b.h5"}, {{"grid_mismatch", "allow"}})->size(), 3);
}

TEST(GridConflict, depends_on_the_axis_and_is_not_hidden_by_a_tolerated_difference) {
  const auto conflicts = [](const char* first, const char* second, GridRelation relation) {
    const auto spec = [&](double start) {
      TensorSpec result{"field", Dtype::f32, Shape{2, 2}};
      result.grid = std::make_shared<Grid>(
          Grid{result.shape,
               {first, second},
               {{first, first, "", {0}, {start, 9}}, {second, second, "", {1}, {start, 9}}}});
      return result;
    };
    StoredTensor tensor;
    tensor.spec = spec(1);
    return align_grid(tensor, spec(2), "the reference", relation).conflict;
  };
  EXPECT_FALSE(conflicts("y", "x", GridRelation::same_variable));
  EXPECT_TRUE(conflicts("y", "level", GridRelation::same_variable));
  EXPECT_TRUE(conflicts("y", "band", GridRelation::same_variable));
  EXPECT_FALSE(conflicts("lead_time", "channel", GridRelation::same_samples));
  EXPECT_TRUE(conflicts("channel", "station", GridRelation::same_samples));
}

TEST_F(Grids, other_resolution_has_the_same_direction_and_region) {
  put_field(fresh(), {"input"}, {});
  put_field(fresh("b.h5"), {"target"}, {.lat = {60, 40}});
  EXPECT_EQ(fields({"a.h5", "b.h5"})->sample()[1].grid->find("latitude")->values,
            (std::vector<double>{40, 60}));
  put_field(fresh("b.h5"), {"target"}, {.lat = {-60, -40}});
  expect_error(Fault::data, {"coordinate 'lat'"}, [&] { (void)fields({"a.h5", "b.h5"}); });
}

TEST(GridText, damage_is_an_error_or_a_usable_grid) {
  const Grid grid{Shape{2, 3}, {"y", "x"}, {{"lat", "latitude", "", {1, 0}, {0, 60, 0, 60, 0, 60}}}};
  const std::string text = grid_to_text(grid);
  const auto weights = area_weights(grid_from_text(text, "text"));
  EXPECT_DOUBLE_EQ(weights.at(1), 1);
  EXPECT_DOUBLE_EQ(weights.at(4), 0.5);
  std::mt19937 random(1);
  for (int i = 0; i < 500; ++i) {
    std::string damaged = text;
    damaged[random() % text.size()] = "0129-,[]\"e"[random() % 10];
    try {
      EXPECT_LE(area_weights(grid_from_text(damaged, "text").fitted(grid.shape)).size(), 6U);
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::data);
    }
  }
}

}  // namespace
}  // namespace lockstep::data::grid_test
