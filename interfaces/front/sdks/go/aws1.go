package main

import (
	"errors"
	"io"
	"net/url"
	"os"
	"time"

	"github.com/aws/aws-sdk-go/aws"
	"github.com/aws/aws-sdk-go/aws/awserr"
	"github.com/aws/aws-sdk-go/aws/request"
	"github.com/aws/aws-sdk-go/aws/session"
	"github.com/aws/aws-sdk-go/service/s3"
	"github.com/aws/aws-sdk-go/service/s3/s3manager"
)

func aws1(endpoint string) client {
	// Unlike the other SDKs, this one would put the bucket in front of an IP address.
	config := aws.NewConfig().WithEndpoint(endpoint).WithS3ForcePathStyle(true)
	api := s3.New(must(session.NewSession(config)))
	return func(verb string, args []string) (words []string) {
		bucket := &args[0]
		if verb == "exists" {
			_, err := api.HeadBucket(&s3.HeadBucketInput{Bucket: bucket})
			var failure awserr.Error
			if errors.As(err, &failure) && failure.Code() == "NotFound" {
				return results(false)
			}
			check(err)
			return results(true)
		}
		key := &args[1]
		get := &s3.GetObjectInput{Bucket: bucket, Key: key}
		put := &s3.PutObjectInput{Bucket: bucket, Key: key}
		switch verb {
		case "put", "put_if":
			file := must(os.Open(args[2]))
			defer file.Close()
			put.Body = file
			// This SDK has no fields for the conditions.
			headers := map[string]string{}
			if verb == "put_if" {
				headers[args[3]] = args[4]
			}
			must(api.PutObjectWithContext(ctx, put, request.WithSetRequestHeaders(headers)))
		case "get":
			body := must(api.GetObject(get)).Body
			defer body.Close()
			check(os.WriteFile(args[2], must(io.ReadAll(body)), 0o600))
		case "head":
			head := must(api.HeadObject(&s3.HeadObjectInput{Bucket: bucket, Key: key}))
			return results(*head.ContentLength, *head.ETag)
		case "upload":
			file := must(os.Open(args[2]))
			defer file.Close()
			input := &s3manager.UploadInput{Bucket: bucket, Key: key, Body: file}
			must(s3manager.NewUploaderWithClient(api).Upload(input))
		case "download":
			file := must(os.Create(args[2]))
			defer file.Close()
			must(s3manager.NewDownloaderWithClient(api).Download(file, get))
		case "copy":
			// The caller encodes the source. QueryEscape writes a space as `+`.
			source := url.QueryEscape(*bucket + "/" + *key)
			input := &s3.CopyObjectInput{Bucket: bucket, Key: &args[2], CopySource: &source}
			must(api.CopyObject(input))
		case "delete":
			must(api.DeleteObject(&s3.DeleteObjectInput{Bucket: bucket, Key: key}))
		case "delete_batch":
			input := &s3.DeleteObjectsInput{Bucket: bucket, Delete: &s3.Delete{}}
			for _, key := range args[1:] {
				input.Delete.Objects = append(input.Delete.Objects, &s3.ObjectIdentifier{Key: &key})
			}
			for _, object := range must(api.DeleteObjects(input)).Deleted {
				words = append(words, *object.Key)
			}
		case "list_v1":
			input := &s3.ListObjectsInput{Bucket: bucket, Prefix: key, MaxKeys: aws.Int64(2)}
			check(api.ListObjectsPages(input, func(page *s3.ListObjectsOutput, _ bool) bool {
				for _, object := range page.Contents {
					words = append(words, *object.Key)
				}
				return true
			}))
		case "list_v2":
			input := &s3.ListObjectsV2Input{Bucket: bucket, Prefix: key, MaxKeys: aws.Int64(2)}
			check(api.ListObjectsV2Pages(input, func(page *s3.ListObjectsV2Output, _ bool) bool {
				for _, object := range page.Contents {
					words = append(words, *object.Key)
				}
				return true
			}))
		case "presign":
			call, _ := api.GetObjectRequest(get)
			if args[2] == "PUT" {
				call, _ = api.PutObjectRequest(put)
			}
			return results(must(call.Presign(time.Hour)))
		default:
			panic("unknown verb " + verb)
		}
		return words
	}
}
