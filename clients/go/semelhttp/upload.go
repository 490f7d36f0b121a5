package semelhttp

import (
	"io"
	"maps"
	"mime"
	"mime/multipart"
	"net/http"
	"slices"
)

// encodeUpload writes a multipart form that is already parsed as a body again.
func encodeUpload(out io.Writer, r *http.Request) error {
	form, w := r.MultipartForm, multipart.NewWriter(out)
	_, parameters, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	// The form is empty if the body went to a MultipartReader.
	if len(form.Value)+len(form.File) == 0 || w.SetBoundary(parameters["boundary"]) != nil {
		return errBodyConsumed
	}
	for _, name := range slices.Sorted(maps.Keys(form.Value)) {
		for _, value := range form.Value[name] {
			if err := w.WriteField(name, value); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(form.File)) {
		for _, header := range form.File[name] {
			if err := encodeFile(w, header); err != nil {
				return err
			}
		}
	}
	return w.Close()
}

func encodeFile(w *multipart.Writer, header *multipart.FileHeader) error {
	file, err := header.Open()
	if err != nil {
		return err
	}
	defer file.Close()
	part, err := w.CreatePart(header.Header)
	if err == nil {
		_, err = io.Copy(part, file)
	}
	return err
}
