// Random variables, as the conventions allow them, written through the HDF5 library: types, byte orders,
// layouts, packing, missing values. What is read must be what the definition gives, directly and after an
// import.
#include <algorithm>
#include <random>

#include "cf_files.h"
#include "data/import/tools.h"

namespace lockstep::data::cf_property_test {
namespace {

struct StoredType {
  hid_t little, big;
  double low, high;  ///< numbers that are drawn: few, so that fills are met
  bool whole;
};

const std::vector<StoredType>& types() {
  static const std::vector<StoredType> kTypes{
      {H5T_STD_I8LE, H5T_STD_I8BE, -128, 127, true},      {H5T_STD_U8LE, H5T_STD_U8BE, 0, 255, true},
      {H5T_STD_I16LE, H5T_STD_I16BE, -300, 300, true},    {H5T_STD_U16LE, H5T_STD_U16BE, 0, 500, true},
      {H5T_STD_I32LE, H5T_STD_I32BE, -200, 200, true},    {H5T_STD_U32LE, H5T_STD_U32BE, 0, 400, true},
      {H5T_IEEE_F32LE, H5T_IEEE_F32BE, -150, 150, false}, {H5T_IEEE_F64LE, H5T_IEEE_F64BE, -150, 150, false}};
  return kTypes;
}

/// Draws one variable and computes what it means.
class RandomVariable {
 public:
  explicit RandomVariable(std::uint32_t seed) : random_(seed), type_(types()[draw(0, 7)]) {
    id_ = draw(0, 1) == 0 ? type_.little : type_.big;
    if (draw(0, 2) > 0) scale_ = std::ldexp(draw(1, 99) / 7.0, static_cast<int>(draw(0, 8)) - 6);
    if (draw(0, 2) > 0) offset_ = draw(0, 2000) / 3.0 - 300;
    for (auto i = draw(0, 3); i > 0; --i) missing_.push_back(number());
    if (draw(0, 3) == 0) {
      low_ = type_.low + draw(0, 50);
      high_ = type_.high - draw(0, 50);
    }
    for (int i = 0; i < 60; ++i) stored_.push_back(number());
  }

  void write(const std::string& path) {
    const RawFile raw(path);
    raw.put_numbers("x", id_, {5, 4, 3}, stored_, layout());
    if (scale_ != 1) put_numbers_on(raw, "x", "scale_factor", H5T_IEEE_F64LE, {scale_});
    if (offset_ != 0) put_numbers_on(raw, "x", "add_offset", H5T_IEEE_F64BE, {offset_});
    if (!missing_.empty()) put_numbers_on(raw, "x", "_FillValue", id_, {missing_.front()});
    if (missing_.size() > 1)
      put_numbers_on(raw, "x", "missing_value", id_, {missing_.begin() + 1, missing_.end()});
    if (low_ > -1e9) put_numbers_on(raw, "x", "valid_range", id_, {low_, high_});
  }

  [[nodiscard]] std::vector<double> meaning() const {
    std::vector<double> values;
    for (const double stored : stored_) {
      const bool missing =
          std::ranges::find(missing_, stored) != missing_.end() || stored < low_ || stored > high_;
      const double value = stored * scale_ + offset_;
      const bool single = id_ != H5T_IEEE_F64LE && id_ != H5T_IEEE_F64BE;
      values.push_back(missing  ? std::nan("")
                       : single ? static_cast<double>(static_cast<float>(value))
                                : value);
    }
    return values;
  }

 private:
  std::uint32_t draw(std::uint32_t low, std::uint32_t high) {
    return low + static_cast<std::uint32_t>(random_()) % (high - low + 1);
  }
  double number() {
    const double value = type_.low + draw(0, static_cast<std::uint32_t>(type_.high - type_.low));
    return type_.whole ? value : value / 4;
  }
  Prepare layout() {
    if (draw(0, 2) == 0) return {};
    const bool packed = draw(0, 1) == 1, whole = draw(0, 1) == 1;
    return chunks({draw(1, 5), whole ? 4 : draw(1, 4), whole ? 3 : draw(1, 3)}, [packed](hid_t properties) {
      if (packed) H5Pset_shuffle(properties), H5Pset_deflate(properties, 3);
    });
  }

  std::mt19937 random_;
  StoredType type_;
  hid_t id_;
  double scale_ = 1, offset_ = 0, low_ = -1e9, high_ = 1e9;
  std::vector<double> missing_, stored_;
};

TEST(CfProperty, random_variables_have_the_values_that_the_conventions_define) {
  const TemporaryFolder folder;
  for (std::uint32_t seed = 0; seed < 300; ++seed) {
    SCOPED_TRACE(seed);
    RandomVariable variable(seed);
    variable.write(folder.file("x.nc"));
    expect_values(values_of({folder.file("x.nc")}), variable.meaning());
    if (testing::Test::HasFailure()) return;
  }
}

TEST(CfProperty, importing_gives_the_numbers_that_recipes_see) {
  const TemporaryFolder folder;
  for (std::uint32_t seed = 300; seed < 340; ++seed) {
    SCOPED_TRACE(seed);
    RandomVariable variable(seed);
    variable.write(folder.file("x.nc"));
    const DataTool& tool = tool_named(importers(), "importer", "hdf5");
    (void)tool.run(Options::of(
        tool.settings,
        {{"input", folder.file("x.nc")}, {"tensors", "[x=/x]"}, {"output", folder.file("o.h5")}}));
    const auto set = open_hdf5({folder.file("o.h5")}, "train");
    std::vector<std::byte> bytes;
    read_tensor(*set, 0, std::vector<std::int64_t>{0, 1, 2, 3, 4}, bytes);
    const Dtype dtype = set->sample()[0].dtype;
    std::vector<double> values;
    for (std::size_t i = 0; i < 60; ++i)
      values.push_back(is_missing(bytes.data(), dtype, i) ? std::nan("")
                                                          : element_as<double>(bytes.data(), dtype, i));
    expect_values(values, variable.meaning());
    if (testing::Test::HasFailure()) return;
  }
}

}  // namespace
}  // namespace lockstep::data::cf_property_test
