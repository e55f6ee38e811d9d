// Files of other formats are refused by name, with the command that converts them.
#include <filesystem>

#include "imports.h"

namespace lockstep::data::other_formats_test {
namespace {

struct Foreign {
  std::string bytes, name, cure;
};

TEST(OtherFormats, are_named_with_the_way_out) {
  const TemporaryFolder folder;
  for (const auto& [bytes, name, cure] :
       std::vector<Foreign>{{"CDF\x01", "NetCDF-3 file (classic)", "nccopy -k nc4"},
                            {"CDF\x02", "NetCDF-3 file (64-bit offset)", "nccopy -k nc4"},
                            {"CDF\x05", "NetCDF-3 file (CDF-5)", "nccopy -k nc4"},
                            {"GRIB", "GRIB", "cdo -f nc4"},
                            {"PK\3\4", "ZIP archive", "unzip"},
                            {"MATLAB 5.0 MAT-file", "MATLAB file older than version 7.3", "-v7.3"},
                            {"nothing known", "is not an HDF5 file", "lockstep data import"}}) {
    const std::string path = folder.file("in.nc");
    write_file(path, bytes + std::string(600, '\0'));
    const auto error = error_of([&] { (void)Hdf5File::open(path); });
    EXPECT_EQ(error.fault(), Fault::data);
    EXPECT_TRUE(mentions(error, path) && mentions(error, name)) << error.what();
    EXPECT_NE(error.hint().find(cure), std::string::npos) << error.hint();
  }
}

TEST(OtherFormats, zarr_stores_are_told_from_other_folders) {
  const TemporaryFolder folder;
  std::filesystem::create_directory(folder.file("a.zarr"));
  EXPECT_TRUE(mentions(error_of([&] { (void)Hdf5File::open(folder.file("a.zarr")); }), "is a directory"));
  write_file(folder.file("a.zarr") + "/.zgroup", "{}");
  EXPECT_TRUE(mentions(error_of([&] { (void)Hdf5File::open(folder.file("a.zarr")); }), "is a Zarr store"));
}

}  // namespace
}  // namespace lockstep::data::other_formats_test
