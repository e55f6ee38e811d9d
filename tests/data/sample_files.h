// Six images of three classes, written with the axes, types and names that other programs use.
#pragma once

#include <algorithm>
#include <array>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "hdf5_raw.h"

namespace lockstep::data {

inline constexpr hsize_t kRows = 6;
inline const std::vector<double> kLabels{0, 2, 1, 2, 0, 1};

/// Images u8 [channels 3, rows 5, columns 6] as [N, ...] with the axes in another order: {1, 2, 0} is
/// channels last.
inline void put_images(const RawFile& file, const std::string& name,
                       const std::array<std::size_t, 3>& order = {0, 1, 2}, hid_t type = H5T_STD_U8LE) {
  const std::array<hsize_t, 3> extents{3, 5, 6};
  std::vector<double> values;
  for (hsize_t i = 0; i < kRows * 90; ++i) {
    std::array<hsize_t, 3> place{};  // channel, row, column
    hsize_t rest = i % 90;
    for (std::size_t axis = 3; axis-- > 0; rest /= extents.at(order.at(axis)))
      place.at(order.at(axis)) = rest % extents.at(order.at(axis));
    values.push_back(static_cast<double>((i / 90 * 31 + place[0] * 83 + place[1] * 17 + place[2] * 3) % 256));
  }
  file.put_numbers(name, type, {kRows, extents.at(order[0]), extents.at(order[1]), extents.at(order[2])},
                   values);
}

/// Strings of variable length, or of eight bytes.
inline void put_texts(const RawFile& file, const std::string& name, const std::vector<const char*>& texts,
                      bool fixed = false) {
  const auto type = owned(H5Tcopy(H5T_C_S1), H5Tclose);
  H5Tset_size(type.id(), fixed ? 8 : H5T_VARIABLE);
  H5Tset_cset(type.id(), H5T_CSET_UTF8);
  const auto dataset = file.make(name, type.id(), {texts.size()});
  std::string packed;
  for (const char* text : texts) packed += std::string(text).append(8 - std::strlen(text), '\0');
  const void* values = fixed ? static_cast<const void*>(packed.data()) : texts.data();
  EXPECT_GE(H5Dwrite(dataset.id(), type.id(), H5S_ALL, H5S_ALL, H5P_DEFAULT, values), 0);
}

/// An enumeration i8 with these names, by value.
inline void put_enumeration(const RawFile& file, const std::string& name,
                            const std::vector<std::pair<const char*, std::int8_t>>& members,
                            const std::vector<std::int8_t>& values) {
  const auto type = owned(H5Tenum_create(H5T_NATIVE_INT8), H5Tclose);
  for (const auto& [member, value] : members) H5Tenum_insert(type.id(), member, &value);
  const auto dataset = file.make(name, type.id(), {values.size()});
  EXPECT_GE(H5Dwrite(dataset.id(), type.id(), H5S_ALL, H5S_ALL, H5P_DEFAULT, values.data()), 0);
}

inline void put_text_attribute(const RawFile& file, const std::string& object, const char* key,
                               const std::string& text) {
  const auto type = owned(H5Tcopy(H5T_C_S1), H5Tclose);
  H5Tset_size(type.id(), text.size());
  const auto space = owned(H5Screate(H5S_SCALAR), H5Sclose);
  const auto attribute = owned(H5Acreate_by_name(file.id(), object.c_str(), key, type.id(), space.id(),
                                                 H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT),
                               H5Aclose);
  EXPECT_GE(H5Awrite(attribute.id(), type.id(), text.data()), 0) << key;
}

/// Numbers the axes of a dataset by other datasets, as NetCDF does.
inline void put_scales(const RawFile& file, const std::string& name, const std::vector<std::string>& scales) {
  const hsize_t count = scales.size();
  const auto type = owned(H5Tvlen_create(H5T_STD_REF_OBJ), H5Tclose);
  const auto space = owned(H5Screate_simple(1, &count, nullptr), H5Sclose);
  std::vector<hobj_ref_t> references(count);
  std::vector<hvl_t> lists;
  for (std::size_t i = 0; i < count; ++i) {
    EXPECT_GE(H5Rcreate(&references[i], file.id(), scales[i].c_str(), H5R_OBJECT, -1), 0);
    lists.push_back({1, &references[i]});
    if (H5Aexists_by_name(file.id(), scales[i].c_str(), "CLASS", H5P_DEFAULT) == 0)
      put_text_attribute(file, scales[i], "CLASS", "DIMENSION_SCALE");
  }
  const auto attribute = owned(H5Acreate_by_name(file.id(), name.c_str(), "DIMENSION_LIST", type.id(),
                                                 space.id(), H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT),
                               H5Aclose);
  EXPECT_GE(H5Awrite(attribute.id(), type.id(), lists.data()), 0);
}

using Given = std::vector<std::pair<std::string, std::string>>;

/// What a model would be fed of a whole split.
struct Fed {
  LoaderSpec spec;
  std::vector<float> images;
  std::vector<std::int32_t> labels;
};

inline Fed feed(const Dataset& set, const Given& given = {}) {
  const auto loader = make_loader(set, loader_options(given), {.microbatch = set.size(), .train = false});
  const auto& batch = loader->next();
  const auto* images = static_cast<const float*>(batch.at("input").data);
  const auto* labels = static_cast<const std::int32_t*>(batch.at("target").data);
  return {loader->spec(),
          {images, images + loader->spec().input.count() * set.size()},
          {labels, labels + loader->spec().target.count() * set.size()}};
}

inline bool has_note(const Dataset& set, const std::string& part) {
  return std::ranges::any_of(set.notes(),
                             [&](const std::string& note) { return note.find(part) != std::string::npos; });
}

/// A file that each test fills with what it needs.
class SampleFiles : public testing::Test {
 protected:
  /// Begins a new file in place of the last one.
  RawFile& fresh(const std::string& name = "a.h5") {
    raw_.reset();
    raw_.emplace(folder_.file(name));
    return *raw_;
  }
  std::unique_ptr<Dataset> open(const Given& given = {}, const std::string& split = "/",
                                const Dataset* trained = nullptr, Targets targets = Targets::any) {
    return open_all({"a.h5"}, given, split, trained, targets);
  }
  std::unique_ptr<Dataset> open_all(const std::vector<std::string>& names, const Given& given = {},
                                    const std::string& split = "/", const Dataset* trained = nullptr,
                                    Targets targets = Targets::any) {
    raw_.reset();
    std::vector<std::string> files;
    for (const auto& name : names) files.push_back(folder_.file(name));
    return open_samples(files, split,
                        {.settings = loader_options(given), .targets = targets, .trained = trained});
  }
  Error refused(const Given& given = {}, const std::string& split = "/", const Dataset* trained = nullptr) {
    return error_of([&] { (void)open(given, split, trained); });
  }

  TemporaryFolder folder_;
  std::optional<RawFile> raw_;
};

}  // namespace lockstep::data
