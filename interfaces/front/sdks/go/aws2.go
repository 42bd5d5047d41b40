package main

import (
	"errors"
	"io"
	"net/url"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/manager"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

func aws2API(endpoint string) *s3.Client {
	return s3.NewFromConfig(must(config.LoadDefaultConfig(ctx, config.WithBaseEndpoint(endpoint))))
}

func aws2(endpoint string) client {
	api := aws2API(endpoint)
	return func(verb string, args []string) (words []string) {
		bucket := &args[0]
		if verb == "exists" {
			_, err := api.HeadBucket(ctx, &s3.HeadBucketInput{Bucket: bucket})
			if errors.As(err, new(*types.NotFound)) {
				return results(false)
			}
			check(err)
			return results(true)
		}
		key := &args[1]
		get := &s3.GetObjectInput{Bucket: bucket, Key: key}
		put := &s3.PutObjectInput{Bucket: bucket, Key: key}
		switch verb {
		case "put_if":
			if args[3] == "If-Match" {
				put.IfMatch = &args[4]
			} else {
				put.IfNoneMatch = &args[4]
			}
			fallthrough
		case "put":
			file := must(os.Open(args[2]))
			defer file.Close()
			put.Body = file
			must(api.PutObject(ctx, put))
		case "get":
			body := must(api.GetObject(ctx, get)).Body
			defer body.Close()
			check(os.WriteFile(args[2], must(io.ReadAll(body)), 0o600))
		case "head":
			head := must(api.HeadObject(ctx, &s3.HeadObjectInput{Bucket: bucket, Key: key}))
			return results(*head.ContentLength, *head.ETag)
		case "upload":
			file := must(os.Open(args[2]))
			defer file.Close()
			put.Body = file
			must(manager.NewUploader(api).Upload(ctx, put))
		case "download":
			file := must(os.Create(args[2]))
			defer file.Close()
			must(manager.NewDownloader(api).Download(ctx, file, get))
		case "copy":
			// The caller encodes the source. QueryEscape writes a space as `+`.
			source := url.QueryEscape(*bucket + "/" + *key)
			input := &s3.CopyObjectInput{Bucket: bucket, Key: &args[2], CopySource: &source}
			must(api.CopyObject(ctx, input))
		case "delete":
			must(api.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: bucket, Key: key}))
		case "delete_batch":
			batch := &types.Delete{}
			for _, key := range args[1:] {
				batch.Objects = append(batch.Objects, types.ObjectIdentifier{Key: &key})
			}
			input := &s3.DeleteObjectsInput{Bucket: bucket, Delete: batch}
			for _, object := range must(api.DeleteObjects(ctx, input)).Deleted {
				words = append(words, *object.Key)
			}
		case "list_v1":
			input := &s3.ListObjectsInput{Bucket: bucket, Prefix: key, MaxKeys: aws.Int32(2)}
			for isTruncated := true; isTruncated; {
				page := must(api.ListObjects(ctx, input))
				for _, object := range page.Contents {
					words, input.Marker = append(words, *object.Key), object.Key
				}
				isTruncated = *page.IsTruncated
			}
		case "list_v2":
			input := &s3.ListObjectsV2Input{Bucket: bucket, Prefix: key, MaxKeys: aws.Int32(2)}
			for pages := s3.NewListObjectsV2Paginator(api, input); pages.HasMorePages(); {
				for _, object := range must(pages.NextPage(ctx)).Contents {
					words = append(words, *object.Key)
				}
			}
		case "presign":
			if args[2] == "PUT" {
				return results(must(s3.NewPresignClient(api).PresignPutObject(ctx, put)).URL)
			}
			return results(must(s3.NewPresignClient(api).PresignGetObject(ctx, get)).URL)
		default:
			panic("unknown verb " + verb)
		}
		return words
	}
}

// aws2TransferManager uses the successor of the package manager, which downloads by part number.
func aws2TransferManager(endpoint string) client {
	transfers, others := transfermanager.New(aws2API(endpoint)), aws2(endpoint)
	return func(verb string, args []string) []string {
		switch verb {
		case "upload":
			file := must(os.Open(args[2]))
			defer file.Close()
			must(transfers.UploadObject(ctx, &transfermanager.UploadObjectInput{
				Bucket: &args[0], Key: &args[1], Body: file,
			}))
		case "download":
			file := must(os.Create(args[2]))
			defer file.Close()
			must(transfers.DownloadObject(ctx, &transfermanager.DownloadObjectInput{
				Bucket: &args[0], Key: &args[1], WriterAt: file,
			}))
		default:
			return others(verb, args)
		}
		return nil
	}
}
