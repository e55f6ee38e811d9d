// JPEG through libjpeg (turbo), whose errors leave by longjmp: the decompressor lives outside the jump.
// Warnings are no errors: stray bytes before a marker, as many published sets hold, leave an image whole.
#include <csetjmp>
#include <cstdio>
#include <cstring>

#include <jpeglib.h>
// The message codes depend on JPEG_LIB_VERSION, so this must follow jpeglib.h.
#include <jerror.h>

#include "core/error.h"
#include "data/codec/codec.h"
#include "data/codec/exif.h"

namespace lockstep::data {
namespace {

constexpr std::string_view kExif{"Exif\0\0", 6};
constexpr int kExifMarker = JPEG_APP0 + 1;
/// Each scan of a progressive image costs a pass over all of it; encoders write about ten.
constexpr int kMostScans = 500;

struct Failure {
  jpeg_error_mgr manager;
  std::jmp_buf jump;
  char message[JMSG_LENGTH_MAX];
  bool file_ended;
};

[[noreturn]] void fail(j_common_ptr codec) {
  auto* failure = reinterpret_cast<Failure*>(codec->err);
  codec->err->format_message(codec, failure->message);
  std::longjmp(failure->jump, 1);
}

/// The rest of a scan would be grey. That is damage when the file ended, or when a marker within it cut off
/// more than half; a restart marker loses a few blocks only.
bool lacks_much(const jpeg_decompress_struct& codec, bool file_ended) {
  if (codec.unread_marker >= JPEG_RST0 && codec.unread_marker < JPEG_RST0 + 8) return false;
  return file_ended || (codec.input_scan_number <= 1 && codec.input_iMCU_row < codec.total_iMCU_rows / 2);
}

void warn(j_common_ptr codec, int level) {
  if (level >= 0) return;
  auto* failure = reinterpret_cast<Failure*>(codec->err);
  const int code = codec->err->msg_code;
  if (code == JWRN_JPEG_EOF) failure->file_ended = true;
  if (code == JWRN_HIT_MARKER &&
      lacks_much(*reinterpret_cast<jpeg_decompress_struct*>(codec), failure->file_ended)) {
    fail(codec);
  }
  if (codec->err->num_warnings++ == 0) codec->err->format_message(codec, failure->message);
}

void count_scans(j_common_ptr codec) {
  if (reinterpret_cast<jpeg_decompress_struct*>(codec)->input_scan_number <= kMostScans) return;
  auto* failure = reinterpret_cast<Failure*>(codec->err);
  std::snprintf(failure->message, sizeof failure->message, "it has more than %d scans", kMostScans);
  std::longjmp(failure->jump, 1);
}

struct Decompressor {
  jpeg_decompress_struct codec{};
  Failure failure{};
  jpeg_progress_mgr progress{};
  ImageTraits traits;
  std::vector<std::uint8_t> line;
  Decompressor() {
    codec.err = jpeg_std_error(&failure.manager);
    failure.manager.error_exit = fail;
    failure.manager.emit_message = warn;
    progress.progress_monitor = count_scans;
    jpeg_create_decompress(&codec);
    codec.progress = &progress;
  }
  Decompressor(const Decompressor&) = delete;
  Decompressor& operator=(const Decompressor&) = delete;
  ~Decompressor() { jpeg_destroy_decompress(&codec); }
};

void read_traits(Decompressor& decompressor) {
  const auto& codec = decompressor.codec;
  decompressor.traits.grey = codec.num_components == 1;
  decompressor.traits.cmyk = codec.num_components == 4;
  for (const auto* marker = codec.marker_list; marker != nullptr; marker = marker->next) {
    const std::span bytes(reinterpret_cast<const std::byte*>(marker->data), marker->data_length);
    if (bytes.size() < kExif.size() || std::memcmp(bytes.data(), kExif.data(), kExif.size()) != 0) continue;
    decompressor.traits.orientation = exif_orientation(bytes.subspan(kExif.size()));
    return;
  }
}

/// Coefficients of several scans are kept until the last one is read. Huffman codes take at least a bit a
/// block, and half of the blocks may be missing.
void check_size(jpeg_decompress_struct& codec, std::size_t file_bytes, const std::string& path) {
  std::int64_t blocks = 0;
  for (int i = 0; i < codec.num_components; ++i) {
    const auto& component = codec.comp_info[i];
    blocks += static_cast<std::int64_t>(component.width_in_blocks) * component.height_in_blocks;
  }
  if (!codec.arith_code && static_cast<std::size_t>(blocks) / 16 > file_bytes)
    ERREXIT(&codec, JERR_INPUT_EOF);
  const auto held = jpeg_has_multiple_scans(&codec) ? static_cast<std::int64_t>(sizeof(JBLOCK)) : 0;
  expect_room(path, codec.image_height, codec.image_width, blocks * held);
}

/// Adobe's programs store ink inverted (255 is none) and say so by their marker.
void cmyk_to_rgb(std::vector<std::uint8_t>& line, bool inverted) {
  const unsigned flip = inverted ? 0 : 255;
  for (std::size_t pixel = 0; pixel < line.size() / 4; ++pixel) {
    const unsigned black = line[4 * pixel + 3] ^ flip;
    for (std::size_t i = 0; i < 3; ++i)
      line[3 * pixel + i] = static_cast<std::uint8_t>(((line[4 * pixel + i] ^ flip) * black + 127) / 255);
  }
}

/// Holds no object with a destructor, so that a jump out of it loses nothing. False: see failure.message.
bool decode(Decompressor& decompressor, std::span<const std::byte> bytes, const std::string& path,
            RowReceiver& rows) {
  auto& codec = decompressor.codec;
  if (setjmp(decompressor.failure.jump) != 0) return false;
  jpeg_mem_src(&codec, reinterpret_cast<const unsigned char*>(bytes.data()), bytes.size());
  jpeg_save_markers(&codec, kExifMarker, 0xffff);
  jpeg_read_header(&codec, TRUE);
  read_traits(decompressor);
  check_size(codec, bytes.size(), path);
  codec.out_color_space = decompressor.traits.cmyk ? JCS_CMYK : JCS_RGB;
  jpeg_start_decompress(&codec);
  rows.begin(codec.output_height, codec.output_width);
  decompressor.line.resize(static_cast<std::size_t>(codec.output_width) * codec.output_components);
  while (codec.output_scanline < codec.output_height) {
    JSAMPROW row = decompressor.line.data();
    jpeg_read_scanlines(&codec, &row, 1);
    if (decompressor.traits.cmyk) cmyk_to_rgb(decompressor.line, codec.saw_Adobe_marker != 0);
    rows.row(decompressor.line.data());
  }
  jpeg_finish_decompress(&codec);
  return true;
}

}  // namespace

ImageTraits decode_jpeg(std::span<const std::byte> bytes, const std::string& path, RowReceiver& rows) {
  Decompressor decompressor;
  if (!decode(decompressor, bytes, path, rows)) {
    throw damaged_image(path, "JPEG", decompressor.failure.message);
  }
  if (decompressor.failure.manager.num_warnings > 0)
    decompressor.traits.warning = decompressor.failure.message;
  return decompressor.traits;
}

}  // namespace lockstep::data
