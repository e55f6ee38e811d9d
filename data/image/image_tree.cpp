#include "data/image/image_tree.h"

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <span>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/codec/codec.h"
#include "data/image/image_archives.h"
#include "data/io/bytes_file.h"
#include "data/io/file_archive.h"
#include "data/io/globs.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

namespace fs = std::filesystem;

constexpr std::array<std::string_view, 22> kEndings{
    ".jpg", ".jpeg", ".jpe", ".jfif", ".png",  ".gif",  ".bmp", ".webp", ".tif", ".tiff", ".ppm",
    ".pgm", ".pbm",  ".pnm", ".heic", ".heif", ".avif", ".jp2", ".j2k",  ".psd", ".dib",  ".apng"};

/// Files with another ending are images when they begin as those do that can be read.
bool is_image(const fs::path& path) {
  const fs::path name = without_compression_suffix(to_lower_ascii(path.filename().string()));
  if (std::ranges::find(kEndings, to_lower_ascii(name.extension().string())) != kEndings.end()) return true;
  std::array<char, 16> start{};
  std::ifstream file(path, std::ios::binary);
  file.read(start.data(), start.size());
  const auto format =
      image_format(std::as_bytes(std::span(start).first(static_cast<std::size_t>(file.gcount()))));
  // Text can start with "BM", and camera raw files and map overviews are TIFF containers.
  if (format == "BMP") return start[6] == 0 && start[14] != 0 && start[15] == 0;
  return has_decoder(format) && (format != "TIFF" || !name.has_extension());
}

class Reader {
 public:
  Reader(SkippedFiles& left_out, std::vector<std::string>* others) : left_out_(left_out), others_(others) {}

  ImageTree read(const fs::path& path) {
    ImageTree tree{.name = path.filename().string(), .path = path.string(), .folders = {}, .images = {}};
    std::error_code failure;
    const fs::path real = fs::canonical(path, failure);
    auto entries = fs::directory_iterator(path, failure);
    if (failure) {
      throw Error(Fault::data, fmt::format("cannot list '{}': {}", path.string(), failure.message()),
                  path.string().find_first_of("*{") == std::string::npos
                      ? "check the path"
                      : "pass the directory that holds the images or the shards, instead of a pattern");
    }
    came_through_.push_back(real);
    for (const auto& entry : entries) take(entry, tree);
    came_through_.pop_back();
    std::ranges::sort(tree.images);
    std::ranges::sort(tree.folders, {}, &ImageTree::name);
    return tree;
  }

 private:
  void take(const fs::directory_entry& entry, ImageTree& tree) {
    std::error_code unknown;
    const fs::path& path = entry.path();
    const std::string name = path.filename().string();
    const bool hidden = is_system_name(name);
    const bool to_nothing = entry.is_symlink(unknown) && !entry.exists(unknown);  // reading it says so
    if (entry.is_directory(unknown)) {
      take_folder(path, tree);
    } else if (!hidden && !to_nothing && !entry.is_regular_file(unknown)) {
      ++left_out_["pipe or device"];
    } else if (!hidden && (to_nothing || is_image(path))) {
      tree.images.push_back(name);
    } else {
      ++left_out_[kind_of_file(path)];
      if (others_ != nullptr && !hidden) others_->push_back(path.string());
    }
  }

  void take_folder(const fs::path& path, ImageTree& tree) {
    std::error_code unknown;
    const std::string name = path.filename().string();
    if (is_system_name(name)) {
      ++left_out_["directory " + name];
    } else if (std::ranges::find(came_through_, fs::canonical(path, unknown)) != came_through_.end()) {
      ++left_out_["symbolic link to a parent directory"];
    } else {
      auto below = read(path);
      const bool only_others = below.count() == 0 && !fs::is_empty(path, unknown) && below.folders.empty();
      if (!only_others) tree.folders.push_back(std::move(below));
    }
  }

  SkippedFiles& left_out_;
  std::vector<std::string>* others_;
  std::vector<fs::path> came_through_;
};

}  // namespace

std::int64_t ImageTree::count() const {
  auto images_below = static_cast<std::int64_t>(images.size());
  for (const auto& below : folders) images_below += below.count();
  return images_below;
}

std::vector<std::string> ImageTree::paths() const {
  std::vector<std::string> all;
  each([&](const ImageTree& here, const std::string& image) { all.push_back(fs::path(here.path) / image); });
  return all;
}

std::string kind_of_file(const fs::path& path) {
  const std::string name = path.filename().string();
  if (name.starts_with("._")) return "._* (macOS)";
  if (name == ".DS_Store" || to_lower_ascii(name) == "thumbs.db" || to_lower_ascii(name) == "desktop.ini")
    return name;
  if (name.starts_with('.')) return "hidden";
  return path.has_extension() ? "*" + to_lower_ascii(path.extension().string()) : "no extension";
}

std::vector<std::string> archives_at(const std::string& path) {
  std::error_code unknown;
  if (fs::is_regular_file(path, unknown)) return {path};
  std::vector<std::string> archives;
  for (const fs::directory_entry& entry : fs::directory_iterator(path, unknown)) {
    const std::string name = entry.path().filename();
    if (is_system_name(name)) continue;
    if (entry.is_directory(unknown) || without_image_extension(name) != name) return {};
    if (has_archive_name(to_lower_ascii(name))) archives.push_back(entry.path());
  }
  std::ranges::sort(archives);
  return archives;
}

ImageTree read_image_tree(const std::string& path, SkippedFiles& left_out, std::vector<std::string>* others,
                          ArchivedFiles archived) {
  const std::vector<std::string> archives = archives_at(path);
  return archives.empty() ? Reader(left_out, others).read(path)
                          : read_archive_tree(path, archives, left_out,
                                              archived == ArchivedFiles::listed ? others : nullptr);
}

std::string without_image_extension(const std::string& path) {
  const std::size_t dot = path.rfind('.');
  if (dot == std::string::npos) return path;
  return std::ranges::find(kEndings, to_lower_ascii(path.substr(dot))) == kEndings.end()
             ? path
             : path.substr(0, dot);
}

std::string abbreviated_list(const std::vector<std::string>& names, std::size_t most) {
  const auto shown = std::span(names).first(std::min(most, names.size()));
  const auto text = fmt::format("{}", fmt::join(shown, ", "));
  return shown.size() == names.size() ? text : fmt::format("{} and {} more", text, names.size() - most);
}

}  // namespace lockstep::data
