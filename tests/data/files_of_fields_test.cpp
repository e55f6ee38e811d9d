// Files with coordinates: which are joined, and which axis counts samples.
#include "sample_files.h"

namespace lockstep::data::files_of_fields_test {
namespace {

class FilesOfFields : public SampleFiles {};

TEST_F(FilesOfFields, files_of_other_days_are_not_joined) {
  const auto join = [&](double first_day) {
    put_images(fresh(), "image");
    raw_->put_numbers("time", H5T_STD_I32LE, {kRows}, {0, 1, 2, 3, 4, 5});
    put_scales(*raw_, "image", {"time"});
    fresh("b.h5").put_numbers("label", H5T_STD_U8LE, {kRows}, kLabels);
    std::vector<double> days;
    for (hsize_t i = 0; i < kRows; ++i) days.push_back(first_day + static_cast<double>(i));
    raw_->put_numbers("time", H5T_IEEE_F64LE, {kRows}, days);
    put_scales(*raw_, "label", {"time"});
    return open_all({"a.h5", "b.h5"});
  };
  EXPECT_TRUE(has_note(*join(0), "contain different tensors of the same samples"));
  const auto error = error_of([&] { (void)join(365); });
  EXPECT_TRUE(mentions(error, "the coordinate 'time'")) << error.what();
}

TEST_F(FilesOfFields, super_resolution_minds_only_the_units_of_its_field) {
  const auto year = [&](const std::string& name, const char* field, const char* wind) {
    fresh(name).put_numbers("t", H5T_IEEE_F32LE, {2, 2, 2}, std::vector<double>(8, 1));
    put_text_attribute(*raw_, "t", "units", field);
    raw_->put_numbers("u", H5T_IEEE_F32LE, {2, 2, 2}, std::vector<double>(8, 1));
    put_text_attribute(*raw_, "u", "units", wind);
  };
  year("a.h5", "K", "m s-1");
  year("b.h5", "kelvin", "knots");
  EXPECT_EQ(open_all({"a.h5", "b.h5"}, {{"downsample", "2"}, {"target", "t"}})->size(), 4);
  EXPECT_TRUE(mentions(error_of([&] { (void)open_all({"a.h5", "b.h5"}); }), "'knots'"));
}

TEST_F(FilesOfFields, latitudes_as_samples_are_told_of) {
  const auto told = [&](const std::vector<std::string>& axes) {
    fresh().put_numbers("t", H5T_IEEE_F32LE, {2, 2, 2}, std::vector<double>(8, 1));
    for (const auto& axis : axes) raw_->put_numbers(axis, H5T_IEEE_F32LE, {2}, {0, 1});
    put_text_attribute(*raw_, "lat", "units", "degrees_north");
    put_scales(*raw_, "t", axes);
    return has_note(
        *open(), "has one sample per 'lat', not per 'time': reorder the axes with `ncpdq -a time,lat,lon ");
  };
  EXPECT_TRUE(told({"lat", "lon", "time"}));
  EXPECT_FALSE(told({"time", "lat", "lon"}));
}

}  // namespace
}  // namespace lockstep::data::files_of_fields_test
