#include "job/files/manifest.h"

#include <zlib.h>

#include <algorithm>
#include <fstream>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "core/system/output.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;
using Json = nlohmann::ordered_json;

constexpr const char* kFormat = "lockstep-checkpoint";
/// Version 2 adds `default_rank` and `rank_files`, and is written only if some rank has no file.
constexpr int kVersion = 2;

constexpr const char* kUseOlder = "use an older checkpoint of the run, or copy this one again";

constexpr InputKind kManifestFile{
    .fault = Fault::checkpoint,
    .what = "the manifest",
    .hint = "pass a run directory, or one of its checkpoints/step-N directories",
    .most_bytes = kMaxJsonBytes};
constexpr std::int64_t kLargestStep = 999'999'999'999'999'999;  // no run comes to more than 18 digits
constexpr int kMostManifestRanks = 1 << 24;                     // bounds what a corrupt count can allocate

/// The whole number called `key`, between `least` and `most`.
std::int64_t count(const Json& json, const char* key, std::int64_t least, std::int64_t most) {
  const Json& value = json.at(key);
  const std::int64_t number = value.is_number_integer() ? value.get<std::int64_t>() : least - 1;
  if (number >= least && number <= most) return number;
  throw Error(Fault::checkpoint,
              std::string("field '") + key + "' has the invalid value " + excerpt(value.dump()));
}

/// Throws Json::exception where something is missing or of another type, Error where no checkpoint says so.
Manifest manifest_of(const Json& json) {
  Manifest manifest{count(json, "step", 0, kLargestStep),
                    static_cast<int>(count(json, "ranks", 1, kMostManifestRanks)),
                    json.at("fingerprint").get<std::string>(),
                    {}};
  for (const Json& entry : json.at("files")) {
    const auto name = entry.at("file").get<std::string>();
    if (name.find('/') != std::string::npos)
      throw Error(Fault::checkpoint,
                  "it lists '" + excerpt(name) + "', which is outside the checkpoint directory");
    manifest.files[name] = {entry.at("bytes").get<std::int64_t>(), entry.at("crc32").get<std::uint32_t>()};
  }
  if (json.at("version") == 1) return manifest;
  manifest.default_rank = static_cast<int>(count(json, "default_rank", 0, manifest.ranks - 1));
  if (count(json, "rank_files", 1, manifest.ranks) + 1 != std::ssize(manifest.files))
    throw Error(Fault::checkpoint, "its list of files is incomplete");
  return manifest;
}

}  // namespace

Manifest read_manifest(const fs::path& path) {
  const auto json = parse_json<Json>(read_file(path.string(), kManifestFile));
  if (!json.is_object() || json.value("format", Json()) != kFormat) {
    throw Error(Fault::checkpoint, "'" + path.string() + "' is not a manifest of a Lockstep checkpoint",
                std::string(kManifestFile.hint));
  }
  if (json.value("version", Json()) != 1 && json.value("version", Json()) != kVersion) {
    throw Error(Fault::checkpoint,
                "'" + path.string() + "' has version " + excerpt(json.value("version", Json()).dump()) +
                    ", but this program reads up to version " + std::to_string(kVersion),
                "use the version of Lockstep that wrote it");
  }
  try {
    return manifest_of(json);
  } catch (const std::exception& error) {
    throw Error(Fault::checkpoint, "'" + path.string() + "' is corrupt: " + error.what(), kUseOlder);
  }
}

Manifest complete_manifest(const fs::path& directory) {
  const fs::path path = directory / "manifest.json";
  Manifest manifest = read_manifest(path);
  const auto corrupt = [&](const std::string& why) {
    return Error(Fault::checkpoint, "'" + path.string() + "' is corrupt: " + why, kUseOlder);
  };
  std::size_t used = 0;
  for (int rank = -1; rank < manifest.ranks; ++rank) {
    if (rank >= 0 && manifest.writer_of(rank) != rank) continue;
    const std::string name = rank < 0 ? kSharedFile : rank_file(rank);
    if (!manifest.files.contains(name)) throw corrupt("it does not list " + name);
    ++used;
  }
  if (used != manifest.files.size()) throw corrupt("it lists a file that belongs to no rank");
  return manifest;
}

int Manifest::writer_of(int rank) const {
  return default_rank < 0 || files.contains(rank_file(rank)) ? rank : default_rank;
}

void verify_file(const fs::path& directory, const Manifest& manifest, const std::string& name) {
  verify_file(directory / name, manifest.files.at(name));
}

FileSum sum_file(const std::string& path) {
  expect_file(path, {.fault = Fault::checkpoint, .what = "the checkpoint file"});
  std::ifstream file(path, std::ios::binary);
  const auto unreadable = [&] {
    return Error(Fault::checkpoint, "cannot read '" + path + "'", "check the path and the file permissions");
  };
  if (!file) throw unreadable();
  FileSum sum{0, static_cast<std::uint32_t>(crc32(0, nullptr, 0))};
  std::error_code unknown;
  std::vector<char> block(std::clamp<std::uintmax_t>(std::filesystem::file_size(path, unknown), 1, 1 << 20));
  while (file.read(block.data(), static_cast<std::streamsize>(block.size())) || file.gcount() > 0) {
    const auto got = file.gcount();
    sum.bytes += got;
    sum.crc = static_cast<std::uint32_t>(
        crc32(sum.crc, reinterpret_cast<const Bytef*>(block.data()), static_cast<uInt>(got)));
  }
  if (file.bad()) throw unreadable();
  return sum;
}

void verify_file(const fs::path& file, const FileSum& expected) {
  if (!fs::exists(file)) throw Error(Fault::checkpoint, "'" + file.string() + "' is missing", kUseOlder);
  if (sum_file(file.string()) != expected)
    throw Error(Fault::checkpoint, "'" + file.string() + "' is corrupt: size or checksum mismatch",
                kUseOlder);
}

std::string rank_file(int rank) { return "rank-" + std::to_string(rank) + ".h5"; }

/// The list of files is streamed, because it can have an entry per rank.
void write_manifest(const fs::path& directory, const Manifest& manifest,
                    const std::vector<FileSum>& rank_sums) {
  Json fields{{"format", kFormat},
              {"version", 1},
              {"step", manifest.step},
              {"ranks", manifest.ranks},
              {"fingerprint", manifest.fingerprint}};
  const auto written = std::ranges::count_if(rank_sums, [](const FileSum& sum) { return sum.bytes > 0; });
  if (written < manifest.ranks)
    fields.update({{"version", kVersion}, {"default_rank", manifest.default_rank}, {"rank_files", written}});
  const fs::path path = directory / "manifest.json";
  std::ofstream file(path);
  file << "{\n";
  for (const auto& field : fields.items())
    file << "  " << Json(field.key()) << ": " << field.value() << ",\n";
  const char* separator = "  \"files\": [\n    ";
  const auto list = [&](const std::string& name, const FileSum& sum) {
    file << separator << Json{{"file", name}, {"bytes", sum.bytes}, {"crc32", sum.crc}};
    separator = ",\n    ";
  };
  for (const auto& [name, sum] : manifest.files) list(name, sum);
  for (std::size_t rank = 0; rank < rank_sums.size(); ++rank)
    if (rank_sums[rank].bytes > 0) list(rank_file(static_cast<int>(rank)), rank_sums[rank]);
  file << "\n  ]\n}";
  file.close();
  if (!file)
    throw Error(Fault::checkpoint, "cannot write '" + path.string() + "'", "free some space on the disk");
  sync_path(path, Fault::checkpoint);
}

}  // namespace lockstep::trainer
