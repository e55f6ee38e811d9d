# Floor 1: data sets in and out, sharding, augmentation, prefetch, tokenizers. Knows no ranks and no models.
foreach(codec IN ITEMS jpeg png tiff webp bmp)
  string(TOUPPER ${codec} package)
  if(${package}_FOUND)
    list(APPEND codecs codec/${codec}.cpp)
  else()
    list(APPEND codecs codec/no_${codec}.cpp)
  endif()
endforeach()
lockstep_library(
  data
  SOURCES grid.cpp
          name_words.cpp
          split_names.cpp
          tensor_names.cpp
          annotations/annotations.cpp
          annotations/box_columns.cpp
          annotations/box_converter.cpp
          annotations/box_listing.cpp
          annotations/box_table.cpp
          annotations/class_identity.cpp
          annotations/coco.cpp
          annotations/dataset_files.cpp
          annotations/find_annotations.cpp
          annotations/image_index.cpp
          annotations/image_targets.cpp
          annotations/original_boxes.cpp
          annotations/table_numbers.cpp
          annotations/voc.cpp
          annotations/yolo.cpp
          hdf5/hdf5_array.cpp
          hdf5/hdf5_file.cpp
          hdf5/hdf5_gaps.cpp
          hdf5/hdf5_members.cpp
          hdf5/hdf5_numbers.cpp
          hdf5/hdf5_open.cpp
          hdf5/hdf5_scales.cpp
          hdf5/hdf5_texts.cpp
          hdf5/hdf5_types.cpp
          hdf5/hdf5_walk.cpp
          hdf5/numpy_hdf5.cpp
          hdf5/output_file.cpp
          hdf5/output_lock.cpp
          hdf5/self_contained.cpp
          hdf5/writer.cpp
          image/image_archives.cpp
          image/image_labels.cpp
          image/image_listing.cpp
          image/image_report.cpp
          image/image_tree.cpp
          image/label_list.cpp
          image/mask_listing.cpp
          image/split_folders.cpp
          image/tidy_tree.cpp
          loader/read_summary.cpp
          import/copy_sources.cpp
          import/gathered_constants.cpp
          import/gathered_splits.cpp
          import/gathering.cpp
          import/import_hdf5.cpp
          import/import_idx.cpp
          import/import_images.cpp
          import/import_numpy.cpp
          import/import_samples.cpp
          import/import_text.cpp
          import/info_reading.cpp
          import/tools.cpp
          inference/sample_schema.cpp
          inference/unlabelled_images.cpp
          inference/unlabelled_rows.cpp
          inference/unlabelled_samples.cpp
          io/file_archive.cpp
          io/file_kind.cpp
          io/globs.cpp
          io/numpy_header.cpp
          io/offset_file.cpp
          io/other_formats.cpp
          io/zip_archive.cpp
          schema/boxes/box_targets.cpp
          schema/boxes/labelled_share.cpp
          schema/converted_rows.cpp
          schema/files/file_survey.cpp
          schema/files/import_hint.cpp
          schema/files/several_parts.cpp
          schema/open_samples.cpp
          schema/open_target.cpp
          schema/read_targets.cpp
          schema/scales.cpp
          schema/schema_check.cpp
          schema/set_alignment.cpp
          schema/split_location.cpp
          schema/split_tensors.cpp
          schema/tensor_access.cpp
          schema/tensor_roles.cpp
          schema/time_series.cpp
          schema/cf/cf_conventions.cpp
          schema/cf/cf_coordinates.cpp
          schema/cf/cf_grid.cpp
          schema/cf/cf_calendar.cpp
          schema/cf/cf_time.cpp
          table/json_rows.cpp
          table/plan.cpp
          table/schema.cpp
          text/tokenizer_json.cpp
  HOT boxes.cpp
      elements.cpp
      numbers.cpp
      prefetching_loader.cpp
      resample.cpp
      sampler.cpp
      source.cpp
      split.cpp
      annotations/json_records.cpp
      annotations/xml_elements.cpp
      hdf5/chunk_boxes.cpp
      hdf5/hdf5_filters.cpp
      hdf5/row_reader.cpp
      hdf5/row_writer.cpp
      image/image_depth.cpp
      image/masks.cpp
      image/square_image.cpp
      import/import_cifar.cpp
      import/import_table.cpp
      import/import_tokens.cpp
      import/info.cpp
      import/labelled_images.cpp
      import/noise.cpp
      import/weather.cpp
      import/weather_boxes.cpp
      inference/unlabelled_arrays.cpp
      io/bytes_file.cpp
      io/numpy_array.cpp
      io/text_file.cpp
      io/utf8.cpp
      loader/assemble.cpp
      loader/assemble_fields.cpp
      loader/assemble_samples.cpp
      loader/assemble_tokens.cpp
      loader/augment.cpp
      loader/dataset_source.cpp
      loader/loader.cpp
      loader/loader_settings.cpp
      loader/missing.cpp
      loader/move_boxes.cpp
      loader/sample_inputs.cpp
      loader/sample_views.cpp
      loader/store_images.cpp
      loader/transform.cpp
      schema/boxes/box_format.cpp
      schema/check_labels.cpp
      schema/class_labels.cpp
      schema/hdf5_dataset.cpp
      schema/layout.cpp
      schema/boxes/original_rows.cpp
      schema/boxes/read_boxes.cpp
      schema/read_inputs.cpp
      schema/stacked_tensor.cpp
      schema/statistics.cpp
      schema/stored_tensor.cpp
      schema/unwritten_data.cpp
      schema/cf/cf_packing.cpp
      schema/cf/grid_alignment.cpp
      table/cells.cpp
      table/encoder.cpp
      table/layout.cpp
      table/summary_rows.cpp
      table/survey.cpp
      text/bpe.cpp
      text/bpe_pieces.cpp
      text/json_documents.cpp
      text/text_reader.cpp
      text/text_writer.cpp
      text/token_file.cpp
      text/token_header.cpp
      text/tokenizer.cpp
      text/decomposition.cpp
      text/label_text.cpp
      io/spool.cpp
      schema/boxes/separate_classes.cpp
  LINKS lockstep::core
  PRIVATE_LINKS
    lockstep_hdf5
    ZLIB::ZLIB
    LibLZMA::LibLZMA
    nlohmann_json::nlohmann_json
    PkgConfig::PCRE2
    PkgConfig::LIBZIP
    PkgConfig::ZSTD)
# Separate objects, which tests/data/no_codecs replaces.
lockstep_sources(
  lockstep_data codecs
  PROFILE hot
  SOURCES codec/codec.cpp codec/exif.cpp ${codecs}
  LINKS $<$<BOOL:${JPEG_FOUND}>:JPEG::JPEG>
        $<$<BOOL:${PNG_FOUND}>:PNG::PNG>
        $<$<BOOL:${TIFF_FOUND}>:TIFF::TIFF>
        $<$<BOOL:${WEBP_FOUND}>:PkgConfig::WEBP>
        $<$<BOOL:${BMP_FOUND}>:lockstep_stb>)
target_link_libraries(lockstep_data PRIVATE Iconv::Iconv)
# Without liblzf, HDF5 looks for a plugin.
pkg_check_modules(HDF5_LZF QUIET IMPORTED_TARGET GLOBAL liblzf)
if(HDF5_LZF_FOUND)
  target_link_libraries(lockstep_data PRIVATE PkgConfig::HDF5_LZF)
  target_link_libraries(lockstep_data_hot PRIVATE PkgConfig::HDF5_LZF)
  target_compile_definitions(lockstep_data_hot PRIVATE LOCKSTEP_HDF5_LZF)
else()
  message(STATUS "liblzf not found: HDF5 files compressed with lzf will need a plugin (install liblzf-dev)")
endif()
