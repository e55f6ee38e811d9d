#include "data/image/image_archives.h"

#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <mutex>
#include <shared_mutex>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/codec/codec.h"
#include "data/image/split_folders.h"
#include "data/io/bytes_file.h"
#include "data/io/file_archive.h"
#include "data/io/globs.h"

namespace lockstep::data {
namespace {

constexpr std::uint64_t kLongestClassName = 255;

struct ArchivedImage {
  std::shared_ptr<const FileArchive> archive;
  std::size_t member;
};

/// The images in all open archives, by path. There is one index per process, because readers of an image know
/// only its path.
struct ArchiveIndex {
  std::shared_mutex mutex;
  std::unordered_map<std::string, ArchivedImage> images;
};
ArchiveIndex& archive_index() {
  static ArchiveIndex index;
  return index;
}

/// Returns WebDataset's key of a sample: the name up to the first dot of its last part.
std::string_view sample_key(std::string_view name) {
  return name.substr(0, name.find('.', name.rfind('/') + 1));
}

/// Splits a member's name into its path components, without empty ones and ".". Returns none for a hidden
/// file, or for a name that contains "..".
std::vector<std::string> visible_parts(const std::string& name) {
  std::vector<std::string> parts;
  for (const std::filesystem::path& part : std::filesystem::path(name).relative_path()) {
    if (part == "." || part.empty()) continue;
    if (part == ".." || is_system_name(part)) return {};
    parts.push_back(part);
  }
  return parts;
}

std::string why_invisible(const std::string& name) {
  return ("/" + name).find("/../") == std::string::npos ? "hidden" : "name with '..'";
}

/// Throws if the archive is a WebDataset shard without labels, because the shard's name would otherwise
/// become a class.
void reject_unlabelled_shard(const std::string& path, const FileArchive& archive) {
  const auto pair = std::ranges::adjacent_find(archive.members, [](const auto& first, const auto& second) {
    return sample_key(first.name) == sample_key(second.name) &&
           (without_image_extension(first.name) == first.name) !=
               (without_image_extension(second.name) == second.name);
  });
  if (pair != archive.members.end())
    throw Error(Fault::data,
                "'" + path + "' is a WebDataset shard without classes: '" + excerpt(pair->name) +
                    "' has no .cls file",
                "write each sample's class to a .cls file, or read the shards with stream() in a model file");
}

class ArchiveLister {
 public:
  ArchiveLister(const std::string& root, SkippedFiles& left_out, std::vector<std::string>* others)
      : root_(root), left_out_(left_out), others_(others) {}

  void add(const std::string& path) {
    const std::shared_ptr<const FileArchive> archive = open_archive(path);
    if (!archive)
      throw Error(Fault::data, "'" + path + "' is neither a directory nor a ZIP or tar archive",
                  "if it is an archive of another format, such as 7z or RAR, extract it");
    if (!archive->note.empty() && tree_.notes.empty()) tree_.notes.push_back(archive->note);
    if (archive->links > 0) left_out_["link in an archive"] += archive->links;
    const auto classes = classes_of(*archive);
    const std::string file = std::filesystem::path(path).filename();
    if (path != root_ && classes.empty()) reject_unlabelled_shard(path, *archive);
    std::vector<std::string> above;
    if (path != root_ && classes.empty())
      above = {std::filesystem::path(without_compression_suffix(file)).stem()};
    if (path != root_ && !classes.empty() && !split_word_in(file).empty()) above = {split_word_in(file)};
    tree_.numbered = tree_.numbered || !classes.empty();
    std::string_view last_key;
    for (std::size_t i = 0; i < archive->members.size(); ++i) {
      const std::string& name = archive->members[i].name;
      std::vector<std::string> parts = visible_parts(name);
      const auto found = classes.find(sample_key(name));
      if (parts.empty() || without_image_extension(name) == name) {
        if (found == classes.end()) ++left_out_[parts.empty() ? why_invisible(name) : kind_of_file(name)];
        if (found == classes.end() && others_ != nullptr && !parts.empty())
          others_->push_back(path + "/" + name);
      } else if (classes.empty()) {
        parts.insert(parts.begin(), above.begin(), above.end());
        add_image(parts, {archive, i});
      } else if (found == classes.end()) {
        ++left_out_["image without a .cls file"];
      } else {
        if (std::exchange(last_key, found->first) == found->first)
          throw Error(Fault::data,
                      "the sample '" + excerpt(last_key) + "' in '" + path + "' has several images",
                      "write shards with one image and one .cls file per sample");
        std::vector<std::string> place = above;
        place.insert(place.end(), {found->second, file + ":" + flattened(name)});
        add_image(place, {archive, i});
      }
    }
  }

  ImageTree finish() {
    tree_.name = std::filesystem::path(root_).filename();
    tree_.path = root_;
    tree_.has_archives = true;
    assemble();
    ArchiveIndex& index = archive_index();
    const std::unique_lock hold(index.mutex);
    std::erase_if(index.images, [&](const auto& image) { return image.first.starts_with(root_ + "/"); });
    index.images.merge(images_);
    return std::move(tree_);
  }

 private:
  static std::string flattened(std::string name) {
    std::ranges::replace(name, '/', ':');
    return name;
  }

  /// Returns the class of each WebDataset sample in the archive, by the sample's key.
  static std::unordered_map<std::string_view, std::string> classes_of(const FileArchive& archive) {
    std::unordered_map<std::string_view, std::string> classes;
    for (const ArchiveMember& member : archive.members) {
      if (!member.name.ends_with(".cls") || member.size > kLongestClassName) continue;
      std::string label(as_characters(archive.read(member)));
      label.erase(label.find_last_not_of(" \t\r\n") + 1);
      if (!label.empty() && !visible_parts(member.name).empty())
        classes[sample_key(member.name)] = flattened(label);
    }
    return classes;
  }

  /// Adds an image to the tree. A later member replaces an earlier one of the same name, as it would if the
  /// archive were extracted.
  void add_image(const std::vector<std::string>& parts, const ArchivedImage& image) {
    std::string path = root_;
    for (const std::string& part : parts) path += "/" + part;
    if (images_.insert_or_assign(path, image).second)
      directories_[{parts.begin(), parts.end() - 1}].push_back(parts.back());
  }

  /// The directories come in sorted order, so one that exists already is the last of its parent.
  void assemble() {
    for (auto& [directory, names] : directories_) {
      ImageTree* folder = &tree_;
      for (const std::string& name : directory) {
        if (folder->folders.empty() || folder->folders.back().name != name)
          folder->folders.push_back(
              {.name = name, .path = folder->path + "/" + name, .numbered = tree_.numbered});
        folder = &folder->folders.back();
      }
      std::ranges::sort(names);
      folder->images = std::move(names);
    }
  }

  std::string root_;
  SkippedFiles& left_out_;
  std::vector<std::string>* others_;
  std::map<std::vector<std::string>, std::vector<std::string>> directories_;  ///< their images, by path
  ImageTree tree_;
  std::unordered_map<std::string, ArchivedImage> images_;
};

}  // namespace

ImageTree read_archive_tree(const std::string& root, const std::vector<std::string>& archives,
                            SkippedFiles& left_out, std::vector<std::string>* others) {
  ArchiveLister lister(root, left_out, others);
  for (const std::string& archive : archives) lister.add(archive);
  return lister.finish();
}

std::optional<std::vector<std::byte>> read_archived_image(const std::string& path) {
  ArchiveIndex& index = archive_index();
  const std::shared_lock hold(index.mutex);
  const auto found = index.images.find(path);
  if (found == index.images.end()) return {};
  const ArchiveMember& member = found->second.archive->members[found->second.member];
  if (member.size > static_cast<std::uint64_t>(kMostImageBytes))
    throw Error(Fault::data, "'" + path + "' exceeds the size limit for an image file",
                "cut the image into tiles");
  return found->second.archive->read(member);
}

}  // namespace lockstep::data
