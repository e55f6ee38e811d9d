// What the attributes of CF variables make of stored numbers, on small files; and that what cannot be
// followed is an error.
#include "data/schema/cf/cf_conventions.h"

#include "cf_files.h"
#include "data/inference/sample_schema.h"
#include "data/schema/schema_check.h"

namespace lockstep::data::cf_conventions_test {
namespace {

const double kNone = std::nan("");

class CfVariables : public testing::Test {
 protected:
  /// A file whose variable "x" [4] holds `values`; `more` adds attributes.
  template <class More>
  std::string file(hid_t type, const std::vector<double>& values, const More& more,
                   const Prepare& prepare = {}) {
    const std::string path = folder_.file("f" + std::to_string(++files_) + ".nc");
    const RawFile raw(path);
    raw.put_numbers("x", type, {values.size()}, values, prepare);
    more(raw);
    return path;
  }
  static auto numbers(const char* key, hid_t type, const std::vector<double>& values) {
    return [=](const RawFile& raw) { put_numbers_on(raw, "x", key, type, values); };
  }
  static std::string text_of(const Error& error) { return std::string(error.what()) + "; " + error.hint(); }

  TemporaryFolder folder_;
  int files_ = 0;
};

TEST_F(CfVariables, packed_integers_become_physical_values_and_fills_are_missing) {
  const auto path = file(H5T_STD_I16BE, {-32767, 0, 1000, -5}, [](const RawFile& raw) {
    put_numbers_on(raw, "x", "_FillValue", H5T_STD_I16LE, {-32767});
    put_numbers_on(raw, "x", "scale_factor", H5T_IEEE_F64LE, {0.001});
    put_numbers_on(raw, "x", "add_offset", H5T_IEEE_F64LE, {285});
    put_text_on(raw, "x", "units", "K");
  });
  expect_values(values_of({path}), {kNone, 285, 286, static_cast<double>(static_cast<float>(284.995))});
  const auto spec = open_hdf5({path}, "/")->sample()[0];
  EXPECT_EQ(spec.dtype, Dtype::f32);
  EXPECT_EQ(spec.units, "K");
  EXPECT_TRUE(spec.missing);
}

TEST_F(CfVariables, plain_variables_stay_as_they_are) {
  const auto path = file(H5T_STD_U8LE, {0, 255, 7, 1}, numbers("valid_range", H5T_STD_U8LE, {0, 255}));
  const auto spec = open_hdf5({path}, "/")->sample()[0];
  EXPECT_EQ(spec.dtype, Dtype::u8);
  EXPECT_FALSE(spec.missing);
  expect_values(values_of({path}), {0, 255, 7, 1});
}

TEST_F(CfVariables, booleans_are_numbers_without_conventions) {
  const std::string path = folder_.file("flags.h5");
  {
    const RawFile raw(path);
    const auto type = owned(H5Tenum_create(H5T_NATIVE_INT8), H5Tclose);
    const std::int8_t no = 0, yes = 1;
    H5Tenum_insert(type.id(), "FALSE", &no);
    H5Tenum_insert(type.id(), "TRUE", &yes);
    const auto x = raw.make("x", type.id(), {3});
    const std::int8_t values[] = {1, 0, 1};
    ASSERT_GE(H5Dwrite(x.id(), type.id(), H5S_ALL, H5S_ALL, H5P_DEFAULT, values), 0);
  }
  expect_values(values_of({path}), {1, 0, 1});
}

TEST_F(CfVariables, each_missing_value_counts_as_the_variable_holds_it) {
  const auto floats = [](const RawFile& raw) {
    put_numbers_on(raw, "x", "missing_value", H5T_IEEE_F64LE, {1e20, -999.9});  // doubles beside floats
  };
  expect_values(values_of({file(H5T_IEEE_F32LE, {1e20, -999.9, 3, 4}, floats)}), {kNone, kNone, 3, 4});
  const auto doubles = numbers("missing_value", H5T_IEEE_F32LE, {1e20});  // a float beside doubles
  expect_values(values_of({file(H5T_IEEE_F64LE, {1e20, 2, 3, 4}, doubles)}), {kNone, 2, 3, 4});
}

TEST_F(CfVariables, values_outside_the_valid_range_are_missing) {
  expect_values(
      values_of({file(H5T_IEEE_F32LE, {-1, 0, 0.3, 0.4}, numbers("valid_range", H5T_IEEE_F64LE, {0, 0.3}))}),
      {kNone, 0, static_cast<double>(0.3F), kNone});
  expect_values(values_of({file(H5T_STD_I32LE, {-1, 0, 5, 9}, numbers("valid_min", H5T_STD_I32LE, {0}))}),
                {kNone, 0, 5, 9});
  const auto physical = [](const RawFile& raw) {  // floats beside packed integers are in physical units
    put_numbers_on(raw, "x", "scale_factor", H5T_IEEE_F32LE, {-0.5});
    put_numbers_on(raw, "x", "valid_max", H5T_IEEE_F32LE, {1});
  };
  expect_values(values_of({file(H5T_STD_I16LE, {-4, -2, 0, 2}, physical)}), {kNone, 1, 0, -1});
}

TEST_F(CfVariables, unsigned_attribute_turns_the_signs_also_of_its_fill) {
  const auto path = file(H5T_STD_I8LE, {-1, -2, 127, 0}, [](const RawFile& raw) {
    put_text_on(raw, "x", "_Unsigned", "true");
    put_numbers_on(raw, "x", "_FillValue", H5T_STD_I8LE, {-1});
  });
  expect_values(values_of({path}), {kNone, 254, 127, 0});
  const auto bytes = file(H5T_STD_I8LE, {-1, -2, 127, 0},
                          [](const RawFile& raw) { put_text_on(raw, "x", "_Unsigned", "true"); });
  EXPECT_EQ(open_hdf5({bytes}, "/")->sample()[0].dtype, Dtype::u8) << "so that pictures keep their unit";
  expect_values(values_of({bytes}), {255, 254, 127, 0});
  const auto minus = file(H5T_STD_U8LE, {255, 128, 127, 0},
                          [](const RawFile& raw) { put_text_on(raw, "x", "_Unsigned", "false"); });
  expect_values(values_of({minus}), {-1, -128, 127, 0});
}

Prepare filled_with(double value) {
  return [value](hid_t properties) { H5Pset_fill_value(properties, H5T_NATIVE_DOUBLE, &value); };
}

TEST_F(CfVariables, default_fills_of_netcdf_are_missing_but_never_those_of_bytes) {
  const auto nothing = [](const RawFile&) {};
  const double fill = 9.9692099683868690e+36;
  expect_values(values_of({file(H5T_IEEE_F32LE, {fill, 2, 3, 4}, nothing, filled_with(fill))}),
                {kNone, 2, 3, 4});
  expect_values(values_of({file(H5T_STD_I16LE, {-32767, 2, 3, 4}, nothing, filled_with(-32767))}),
                {kNone, 2, 3, 4});
  expect_values(values_of({file(H5T_STD_I8LE, {-127, 2, 3, 4}, nothing, filled_with(-127))}),
                {-127, 2, 3, 4});
  expect_values(values_of({file(H5T_STD_I16LE, {-32767, 2, 3, 4}, nothing)}), {-32767, 2, 3, 4});
}

TEST_F(CfVariables, elements_that_nobody_wrote_are_missing_where_the_maker_chose_their_value) {
  const std::string path = folder_.file("part.h5");
  {
    const RawFile raw(path);
    const auto x = raw.make("x", H5T_IEEE_F32LE, {4}, chunks({2}, filled_with(-9999)));
    const hsize_t first = 0, two = 2;
    const auto space = owned(H5Dget_space(x.id()), H5Sclose),
               memory = owned(H5Screate_simple(1, &two, nullptr), H5Sclose);
    H5Sselect_hyperslab(space.id(), H5S_SELECT_SET, &first, nullptr, &two, nullptr);
    const double values[] = {5, 6};
    ASSERT_GE(H5Dwrite(x.id(), H5T_NATIVE_DOUBLE, memory.id(), space.id(), H5P_DEFAULT, values), 0);
  }
  expect_values(values_of({path}), {5, 6, kNone, kNone});
  expect_values(
      values_of({file(
          H5T_IEEE_F32LE, {-9999, 2, 3, 4}, [](const RawFile&) {}, chunks({2}, filled_with(-9999)))}),
      {-9999, 2, 3, 4});
}

TEST_F(CfVariables, files_of_a_set_may_be_packed_differently_but_not_in_other_units) {
  const auto month = [&](double scale, const char* units) {
    return file(H5T_STD_I16LE, {0, 2, 4, 6}, [=](const RawFile& raw) {
      put_numbers_on(raw, "x", "scale_factor", H5T_IEEE_F64LE, {scale});
      put_text_on(raw, "x", "units", units);
    });
  };
  expect_values(values_of({month(0.5, "K"), month(2, "K")}), {0, 1, 2, 3, 0, 4, 8, 12});
  const auto error = error_of([&] { (void)values_of({month(0.5, "K"), month(2, "degC")}); });
  EXPECT_TRUE(mentions(error, "'degC'") && mentions(error, "'K'")) << error.what();
}

TEST(Units, are_the_same_in_every_spelling) {
  for (const char* same : {"m s-1", "m s**-1", "m/s", "m s^-1", "s-1 m", "metres/second"})
    EXPECT_TRUE(are_same_units("m s-1", same)) << same;
  EXPECT_TRUE(are_same_units("K", "kelvin"));
  EXPECT_TRUE(are_same_units("J m**-2", "J/m^2"));
  for (const char* other : {"m s-2", "m s", "cm s-1", "s m-1", "m"})
    EXPECT_FALSE(are_same_units("m s-1", other)) << other;
  EXPECT_FALSE(are_same_units("K", "degC"));
  EXPECT_FALSE(are_same_units("Pa", "hPa"));
}

TEST_F(CfVariables, a_model_is_asked_in_the_units_that_it_learned_from) {
  const SampleSchema known(
      R"({"tensors": [{"name": "x", "type": "f32", "shape": [], "missing": false, "units": "K"}], "input": 0,
          "samples": 4, "classes": 0, "facts": {}, "file": "a.nc"})",
      "samples.json");
  const auto ask = [&](const char* units) -> std::string {
    const auto path = file(H5T_IEEE_F32LE, {1, 2, 3, 4}, [=](const RawFile& raw) {
      if (units != nullptr) put_text_on(raw, "x", "units", units);
    });
    const auto notes = open_unlabelled_arrays({path}, known, {.settings = loader_options()})->notes();
    const auto judged = open_samples({path}, "/", {.settings = loader_options(), .trained = &known});
    EXPECT_EQ(judged->notes().empty(), notes.empty()) << "an evaluation says the same";
    return notes.empty() ? "" : notes.back();
  };
  EXPECT_EQ(ask("K"), "");
  EXPECT_EQ(ask(nullptr), "");
  EXPECT_NE(ask("degC").find("has units 'degC', but the model was trained on 'K'"), std::string::npos);
}

TEST_F(CfVariables, bytes_are_fractions_to_a_model_that_learned_from_floats_unless_these_were_bytes_too) {
  const auto path = file(H5T_STD_U8LE, {0, 51, 255, 102}, [](const RawFile&) {});
  const auto second_and_third = [&](const std::string& facts) {
    const SampleSchema known(
        R"({"tensors": [{"name": "x", "type": "f32", "shape": [], "missing": false, "units": ""}], "input": 0,
            "samples": 4, "classes": 0, "facts": )" +
            facts + R"(, "file": "a.h5"})",
        "samples.json");
    const auto asked = open_unlabelled_arrays({path}, known, {.settings = loader_options()});
    std::vector<float> values(2);
    for (std::size_t i = 0; i < 2; ++i)
      asked->read(static_cast<std::int64_t>(i) + 1, reinterpret_cast<std::byte*>(&values[i]));
    return values;
  };
  EXPECT_EQ(second_and_third("{}"), (std::vector<float>{0.2F, 1}));
  EXPECT_EQ(second_and_third(R"({"mean": "0.5", "deviation": "0.25"})"), (std::vector<float>{0.2F, 1}));
  EXPECT_EQ(second_and_third(R"({"mean": "127.5"})"), (std::vector<float>{51, 255}));
  EXPECT_EQ(second_and_third(R"({"deviation": "255"})"), (std::vector<float>{51, 255}));
}

TEST_F(CfVariables, attributes_that_hold_no_numbers_are_errors_with_a_cure) {
  const auto text = [](const char* key, const char* value) {
    return [=](const RawFile& raw) { put_text_on(raw, "x", key, value); };
  };
  const auto path = file(H5T_STD_I16LE, {1, 2, 3, 4}, text("scale_factor", "abc"));
  const auto error = error_of([&] { (void)values_of({path}); });
  EXPECT_EQ(error.fault(), Fault::data);
  for (const std::string& part :
       {path, std::string("x"), std::string("scale_factor is 'abc'"), std::string("ncatted")})
    EXPECT_NE(text_of(error).find(part), std::string::npos) << part << " in " << text_of(error);
  expect_values(values_of({file(H5T_STD_I16LE, {1, 2, 3, 4}, text("scale_factor", "0.5"))}),
                {0.5, 1, 1.5, 2});
  for (const auto& more :
       {numbers("scale_factor", H5T_IEEE_F64LE, {0}), numbers("add_offset", H5T_IEEE_F64LE, {1, 2}),
        numbers("valid_range", H5T_IEEE_F64LE, {1}), numbers("valid_range", H5T_IEEE_F64LE, {5, 1}),
        numbers("scale_factor", H5T_IEEE_F64LE, {kNone})}) {
    EXPECT_EQ(error_of([&] {
                (void)values_of({file(H5T_STD_I16LE, {1, 2, 3, 4}, more)});
              }).fault(),
              Fault::data);
  }
}

TEST_F(CfVariables, coordinates_bounds_and_grid_mappings_are_no_samples) {
  const std::string path = folder_.file("grid.nc");
  {
    const RawFile raw(path);
    raw.put_numbers("sst", H5T_IEEE_F32LE, {2, 3}, {1, 2, 3, 4, 5, 6});
    raw.put_numbers("time", H5T_IEEE_F64LE, {2}, {0, 1});
    raw.put_numbers("lat", H5T_IEEE_F32LE, {3}, {0, 1, 2});
    raw.put_numbers("lat_bnds", H5T_IEEE_F32LE, {3, 2}, {0, 1, 1, 2, 2, 3});
    raw.put_numbers("crs", H5T_STD_I32LE, {1}, {0});
    raw.put_numbers("label", H5T_STD_I32LE, {2}, {0, 1});
    raw.put_numbers("height", H5T_IEEE_F64LE, {}, {2});
    put_text_on(raw, "/", "_NCProperties", "version=2");
    put_text_on(raw, "time", "CLASS", "DIMENSION_SCALE");
    put_text_on(raw, "lat", "bounds", "lat_bnds");
    put_text_on(raw, "sst", "coordinates", "lat label");
    put_text_on(raw, "sst", "grid_mapping", "crs");
  }
  EXPECT_EQ(sample_datasets(Hdf5File::open(path), "/"), (std::vector<std::string>{"label", "sst"}));
  expect_values(values_of({path}, "sst"), {1, 2, 3, 4, 5, 6});
}

TEST_F(CfVariables, planes_of_netcdf_files_are_fields_of_one_channel_but_masks_stay_planes) {
  const std::string path = folder_.file("planes.nc");
  {
    const RawFile raw(path);
    raw.put_numbers("sst", H5T_IEEE_F32LE, {1, 2, 3}, {1, 2, 3, 4, 5, 6});
    raw.put_numbers("mask", H5T_STD_I32LE, {1, 2, 3}, {0, 1, 0, 1, 0, 1});
    put_text_on(raw, "/", "_NCProperties", "version=2");
  }
  const auto set = open_hdf5({path}, "/");
  EXPECT_EQ(set->sample()[0].shape, (Shape{2, 3}));
  EXPECT_EQ(set->sample()[1].shape, (Shape{1, 2, 3}));
}

}  // namespace
}  // namespace lockstep::data::cf_conventions_test
