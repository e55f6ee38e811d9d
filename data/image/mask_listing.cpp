#include "data/image/mask_listing.h"

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <map>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_tree.h"
#include "data/image/split_folders.h"

namespace lockstep::data {
namespace {

/// Images whose names suggest the suffix of the masks.
constexpr std::size_t kSuffixProbes = 64;

/// One of the two directories may be inside the other.
void prune_folder(ImageTree& tree, const std::string& other) {
  std::error_code unknown;
  std::erase_if(tree.folders, [&](const ImageTree& below) {
    return std::filesystem::equivalent(below.path, other, unknown);
  });
  for (ImageTree& below : tree.folders) prune_folder(below, other);
}

ImageTree read_tree_without(const std::string& root, const std::string& other) {
  SkippedFiles skipped;
  ImageTree tree = read_image_tree(root, skipped);
  prune_folder(tree, other);
  if (tree.count() > 0) return tree;
  throw Error(Fault::data, fmt::format("'{}' contains no images", root), "check --input and --masks");
}

bool has_unique_names(const std::vector<std::string>& paths) {
  std::set<std::string> names;
  for (const std::string& path : paths)
    names.insert(without_image_extension(path.substr(path.rfind('/') + 1)));
  return names.size() == paths.size();
}

class MaskIndex {
 public:
  MaskIndex(const ImageTree& images, const ImageTree& masks) : image_root_(images.path) {
    const auto image_paths = images.paths(), mask_paths = masks.paths();
    by_name_ = has_unique_names(image_paths) && has_unique_names(mask_paths);
    for (const std::string& path : mask_paths) {
      const auto [known, fresh] = masks_.try_emplace(key_of(path, masks.path), path);
      if (!fresh)
        throw Error(Fault::data,
                    fmt::format("the masks '{}' and '{}' have the same name", known->second, path),
                    "remove one of them");
    }
    std::vector<std::string> keys;
    for (const std::string& path : image_paths) keys.push_back(key_of(path, image_root_));
    choose_suffix(keys);
  }

  /// Empty if the image has no mask.
  [[nodiscard]] std::string mask_of(const std::string& image) const {
    const auto found = masks_.find(key_of(image, image_root_) + suffix_);
    return found == masks_.end() ? "" : found->second;
  }
  [[nodiscard]] const std::string& suffix() const noexcept { return suffix_; }

 private:
  [[nodiscard]] std::string key_of(const std::string& path, const std::string& root) const {
    return without_image_extension(
        path.substr(by_name_ ? path.rfind('/') + 1 : path.find_first_not_of('/', root.size())));
  }

  /// The suffix that gives the most images a mask. It starts with a separator: "10" is not the mask of "1".
  void choose_suffix(const std::vector<std::string>& keys) {
    std::set<std::string> suffixes{""};
    for (std::size_t i = 0; i < keys.size(); i += 1 + keys.size() / kSuffixProbes) {
      auto mask = masks_.upper_bound(keys[i]);
      for (; mask != masks_.end() && mask->first.starts_with(keys[i]) && suffixes.size() < kSuffixProbes;
           ++mask)
        if (std::isalnum(static_cast<unsigned char>(mask->first[keys[i].size()])) == 0)
          suffixes.insert(mask->first.substr(keys[i].size()));
    }
    std::ptrdiff_t most = 0;
    std::string rival;
    for (const std::string& suffix : suffixes) {
      const auto count =
          std::ranges::count_if(keys, [&](const std::string& key) { return masks_.contains(key + suffix); });
      if (count == most && !suffix_.empty()) rival = suffix;
      if (count <= most) continue;
      most = count;
      suffix_ = suffix;
      rival.clear();
    }
    if (!rival.empty())
      throw Error(
          Fault::data,
          fmt::format("the images have several masks, whose names end in '{}' and '{}'", suffix_, rival),
          "put one mask per image in a directory of its own");
  }

  std::string image_root_, suffix_;
  bool by_name_ = false;                      ///< directories are ignored
  std::map<std::string, std::string> masks_;  ///< paths by key
};

}  // namespace

ImageListing list_masked_images(const MaskFolders& folders) {
  if (std::error_code unknown; std::filesystem::equivalent(folders.images, folders.masks, unknown))
    throw Error(Fault::config, "--input and --masks are the same directory",
                "move the masks to a directory of their own");
  const ImageTree images = read_tree_without(folders.images, folders.masks);
  const ImageTree masks = read_tree_without(folders.masks, folders.images);
  const MaskIndex index(images, masks);
  SplitFolders found = find_split_folders(images);
  ImageListing listing{.has_splits = !found.splits.empty()};
  if (listing.has_splits) listing.notes = std::move(found.notes);
  if (!listing.has_splits) found.splits.push_back({"train", &images});
  std::vector<std::string> unmasked;
  std::int64_t paired = 0;
  for (const SplitFolder& folder : found.splits) {
    ListedSplit split{folder.split, {}};
    std::vector<std::string> own;
    for (const std::string& path : folder.folder->paths()) {
      const std::string mask = index.mask_of(path);
      mask.empty() ? own.push_back(path) : split.images.push_back({path, 0, mask});
    }
    paired += std::ssize(split.images);
    if (split.images.empty() && split.name == "test") {  // as in competitions
      listing.notes.push_back(fmt::format("'{}' has no masks, so it is skipped", folder.folder->path));
      listing.has_splits = false;
      continue;
    }
    unmasked.insert(unmasked.end(), own.begin(), own.end());
    listing.splits.push_back(std::move(split));
  }
  const std::string missing = fmt::format("{} image(s) have no mask in '{}': {}", unmasked.size(),
                                          folders.masks, abbreviated_list(unmasked));
  if (!unmasked.empty() && (!folders.skip_unmasked || paired == 0))
    throw Error(Fault::data, missing,
                paired == 0
                    ? "give each mask the name of its image; if names repeat, its path below --masks must be "
                      "that of the image below --input"
                    : "give each mask the name of its image, or skip these images with --skip-unmasked");
  if (!unmasked.empty()) listing.notes.push_back(missing + "; they are skipped");
  if (!index.suffix().empty())
    listing.notes.push_back(fmt::format("the names of the masks end in '{}'", index.suffix()));
  if (masks.count() > paired)
    listing.notes.push_back(fmt::format("skipped {} mask(s) without an image", masks.count() - paired));
  return listing;
}

}  // namespace lockstep::data
